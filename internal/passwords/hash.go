package passwords

import (
	"crypto/subtle"
	"encoding/base64"

	"golang.org/x/crypto/bcrypt"
	//lint:ignore SA1019 bcrypt is defined in terms of Blowfish, and nothing is encrypted with it
	"golang.org/x/crypto/blowfish"
)

// maxForeignCost takes about a minute to check, which is far longer than a login may take.
const maxForeignCost = 20

// MaxHashCost returns the highest cost that a member checks if its --bcrypt-cost is own.
func MaxHashCost(own int) int { return max(own, maxForeignCost) }

// HashCost returns the cost of a hash. It is 0 for a malformed hash, which no password matches.
func HashCost(hash []byte) int {
	cost, _ := bcrypt.Cost(hash)
	return cost
}

// Matches reports whether a password matches a hash. If the hash costs more than sliceCost, Matches
// divides the work into slices of that cost, and calls pause between them. It stops at pause's
// first error.
func Matches(hash []byte, password string, sliceCost int, pause func() error) (bool, error) {
	cost := HashCost(hash)
	if cost <= sliceCost {
		return bcrypt.CompareHashAndPassword(hash, []byte(password)) == nil, nil
	}
	// Package bcrypt cannot be interrupted, so the rest runs its algorithm on the same primitives.
	// bcrypt.Cost has checked the header, "$2a$10$" or "$2$10$", and the length.
	body := hash[len("$2a$10$"):]
	if hash[2] == '$' {
		body = hash[len("$2$10$"):]
	}
	salt, err := encoding.DecodeString(string(body[:saltChars]))
	if err != nil || len(salt) == 0 {
		return false, nil
	}
	key := append([]byte(password), 0)
	cipher, err := blowfish.NewSaltedCipher(key, salt)
	if err != nil {
		return false, err
	}
	for round := range uint64(1) << cost {
		if round > 0 && round%(1<<sliceCost) == 0 {
			if err := pause(); err != nil {
				return false, err
			}
		}
		blowfish.ExpandKey(key, cipher)
		blowfish.ExpandKey(salt, cipher)
	}
	sum := []byte(plaintext)
	for range encryptions {
		for at := 0; at < len(sum); at += blowfish.BlockSize {
			cipher.Encrypt(sum[at:], sum[at:])
		}
	}
	got, want := encoding.AppendEncode(nil, sum[:len(sum)-1]), body[saltChars:]
	return subtle.ConstantTimeCompare(got, want[:min(len(want), len(got))]) == 1, nil
}

// These values define bcrypt. A hash ends with the salt and with all but the last byte of the
// encrypted text.
const (
	plaintext   = "OrpheanBeholderScryDoubt"
	encryptions = 64
	saltChars   = 22
)

var encoding = base64.NewEncoding("./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789").WithPadding(base64.NoPadding)
