package simulation

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// invocation is one execution of a simulated kvctl command on the operator's machine.
type invocation struct {
	*rebuildRound
	fault   *interruption
	fleet   tenantclient.Fleet
	tempDir string
}

func (v invocation) say(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	v.Note("kvctl: %s", line)
	v.warned = v.warned || strings.Contains(line, "Warning")
}

func (v invocation) open(ctx context.Context, s backupclient.Selection) (*backupclient.Backup, error) {
	where, err := backuptarget.Parse(backupTarget)
	if err != nil {
		return nil, err
	}
	if s.Keys, err = backuptarget.ReadIdentities(v.identities, nil); err != nil {
		return nil, err
	}
	s.Note = v.say
	b, err := backupclient.Open(ctx, where, s)
	if err == nil {
		b.Store = interruptedStore{b.Store, v.fault}
	}
	return b, err
}

// procedure is a function that does the work of one kvctl command.
type procedure func(context.Context, invocation) error

// invoke runs a simulated kvctl command once, with the given interruption.
func (r *rebuildRound) invoke(fault *interruption, p procedure) error {
	ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
	defer cancel()
	fatal := r.rng.IntN(2) == 0
	fault.strike = func(what string) {
		r.Note("FAULT interruption %s; kvctl exits: %t", what, fatal)
		r.Counts["interruptions"]++
		if fatal {
			cancel()
		}
	}
	fleet := fault.fleet(r.fleet())
	return r.operator.Exec(func(root string) error { return p(ctx, invocation{r, fault, fleet, root}) })
}

// persist runs a simulated kvctl command, and interrupts it at a random RPC or file read. It
// retries until the command succeeds or has run without an interruption. Sometimes it then does
// all that again, as an operator would who missed the result.
//
// The two numbers estimate how many RPCs and how many file reads the command makes. The point of
// the interruption is chosen within these counts.
func (r *rebuildRound) persist(name string, calls, reads int, p procedure) error {
	r.Counts[name]++
	r.warned = false
	err := r.complete(name, calls, reads, p)
	if err != nil || r.rng.IntN(3) > 0 {
		return err
	}
	r.Counts["finished commands repeated"]++
	time.Sleep(between(r.rng, time.Millisecond, 3*time.Second))
	return r.complete(name+" again", calls, reads, p)
}

func (r *rebuildRound) complete(name string, calls, reads int, p procedure) error {
	for interrupted := true; ; interrupted = r.rng.IntN(2) == 0 {
		r.Note("OPERATION %s", name)
		fault := &interruption{timing: pick(r.rng, []timing{beforeCall, duringCall, afterCall, afterCall})}
		fault.delay = between(r.rng, 100*time.Microsecond, 500*time.Millisecond)
		switch {
		case !interrupted:
		case reads > 0 && (calls == 0 || r.rng.IntN(4) == 0):
			fault.reads = 1 + r.rng.IntN(reads)
		default:
			fault.calls = 1 + r.rng.IntN(calls)
		}
		err := r.invoke(fault, p)
		if err == nil || !interrupted {
			return err
		}
		r.Note("kvctl fails: %v", err)
		time.Sleep(between(r.rng, 200*time.Millisecond, 2*time.Second))
	}
}

// newKey generates a key pair for backup encryption and returns the public key. It saves the
// private key on the operator's machine, next to all earlier ones.
func (r *rebuildRound) newKey() string {
	public, private, err := ed25519.GenerateKey(nil)
	r.must("generating a key", err)
	block, err := ssh.MarshalPrivateKey(private, "")
	r.must("encoding a private key", err)
	file := fmt.Sprint("/key-", len(r.identities))
	r.must("saving a private key", r.operator.Exec(func(string) error { return os.WriteFile(file, pem.EncodeToMemory(block), 0o600) }))
	r.identities = append(r.identities, file)
	encoded, err := ssh.NewPublicKey(public)
	r.must("encoding a public key", err)
	recipients, err := backuptarget.ParseRecipients(string(ssh.MarshalAuthorizedKey(encoded)))
	r.must("parsing a public key", err)
	return recipients.String()
}

func (r *rebuildRound) backupState() (s *backupclient.State) {
	r.until(recoveryTimeout, "reading the backup's state", func(ctx context.Context) (err error) {
		s, err = backupclient.ReadState(ctx, r.fleet().Host)
		return err
	})
	return s
}

func describeEncryption(s backupclient.Settings) string {
	return fmt.Sprintf("%d days, tenants %t, keys %q", s.Days, s.Tenants, s.Keys)
}

// start starts the backup, or changes its encryption keys and retention period. Even an interrupted
// attempt must leave either all the old settings or all the new ones.
func (r *rebuildRound) start() {
	r.revive()
	wanted := backupclient.Settings{Target: backupTarget, Days: 1 + r.rng.IntN(100), Tenants: true}
	if r.rng.IntN(4) > 0 {
		wanted.Keys = r.newKey()
	}
	old, began := r.backupState().Settings, time.Now()
	if old.Target == "" {
		r.repairStorage() // the storage must work, because backup start checks a new target
	}
	req := &kvdpb.BackupChangeRequest{Target: wanted.Target, EncryptTo: &wanted.Keys, KeepDays: new(uint32(wanted.Days)), Tenants: new(true)}
	err := r.persist("backup start", 6, 0, func(ctx context.Context, v invocation) error {
		err := backupclient.Start(ctx, v.fleet, textutil.HostCluster, req, v.say)
		if now := r.backupState().Settings; now != wanted && (now != old || err == nil) {
			r.Fail("backup start has left the settings %+v; they were %+v, and should become %+v", now, old, wanted)
		}
		return err
	})
	if !r.writerMayFail(began) || r.backupState().Settings != wanted {
		r.must("backup start", err)
	}
	r.host.set(began, state{targetEntry: wanted.Target, encryptionEntry: describeEncryption(wanted)})
	// Changing the encryption keys restarts the backup writer, which then loses the lease changes
	// that it has not stored yet.
	if since := cmp.Or(r.stoppedAt, r.unstoredSince(began)); old.Target != "" || !r.stoppedAt.IsZero() {
		r.unobserved = append(r.unobserved, period{since, time.Now().Add(observerDelay)})
	}
	r.stoppedAt, r.paused = time.Time{}, r.paused || !r.stoppedAt.IsZero()
}

// stopBackup stops the continuous backup. It returns true if kvctl printed no warning, which means
// that the backup must contain every change.
func (r *rebuildRound) stopBackup() (complete bool) {
	r.revive()
	began := time.Now()
	r.must("backup stop", r.persist("backup stop", 8+2*len(r.tenants), 0, func(ctx context.Context, v invocation) error {
		return backupclient.Stop(ctx, v.fleet, v.say)
	}))
	if s := r.backupState(); s.Target != "" {
		r.Fail("backup stop has succeeded, but the backup to %s continues", s.Target)
	}
	r.host.set(began, state{targetEntry: ""})
	r.stoppedAt = began
	if r.warned {
		r.stoppedAt = r.unstoredSince(began)
	}
	return !r.warned
}

// awaitBackup repairs all faults, and waits until the backups of the cluster and all tenants have
// stored a file.
func (r *rebuildRound) awaitBackup() {
	r.revive()
	r.repairStorage()
	r.until(completionTimeout, "the backup works", func(ctx context.Context) error {
		tenants, _, err := r.fleet().List(ctx)
		for _, t := range tenants {
			problem := backupclient.TenantProblem(t)
			if expected := r.mayHaveGaps() || r.clone != nil && strings.Contains(problem, conflictText); problem != "" && !expected {
				return fmt.Errorf("tenant %s: %s", t.Tenant.Name, problem)
			}
		}
		for _, s := range r.stores() {
			err = errors.Join(err, r.fleet().In(ctx, s.name, func(ctx context.Context, conn tenantclient.Conn) error {
				_, err := kvdpb.NewBackupAdminClient(conn).Flush(ctx, &kvdpb.BackupFlushRequest{Included: s != r.host})
				return err
			}))
		}
		return err
	})
}

func (v invocation) verifier() backupclient.Verifier {
	return backupclient.Verifier{TempDir: v.tempDir, Say: v.say, Verified: func(*archive.Verified) {}}
}

// verifyLive verifies the backup and compares it with the running cluster.
func (r *rebuildRound) verifyLive() {
	if !r.stoppedAt.IsZero() || r.mayHaveGaps() {
		return
	}
	r.awaitBackup()
	check := r.must
	if r.clone != nil {
		check = r.expectConflict
	}
	check("backup verify", r.persist("backup verify", 4+len(r.tenants), 20, func(ctx context.Context, v invocation) error {
		return v.verifier().Live(ctx, v.fleet, func(_ string, id uint64) (*backupclient.Backup, error) {
			return v.open(ctx, backupclient.Selection{Cluster: id})
		})
	}))
}

// verifyFiles runs "kvctl backup verify" directly on the backup's files, without comparing them
// with a running cluster.
func (r *rebuildRound) verifyFiles() {
	r.must("backup verify with a URL", r.persist("backup verify", 0, 20, func(ctx context.Context, v invocation) error {
		b, err := v.open(ctx, backupclient.Selection{})
		if err != nil {
			return err
		}
		return v.verifier().Backup(ctx, b)
	}))
}

// rebuildWith returns a simulated "kvctl backup rebuild" command with the given options. If id is
// not 0, it selects the backup by its cluster ID.
func rebuildWith(options backupclient.Rebuild, id uint64) procedure {
	return func(ctx context.Context, v invocation) error {
		rebuild := options
		rebuild.Fleet, rebuild.TempDir, rebuild.Say = v.fleet, v.tempDir, v.say
		rebuild.Open = func(own uint64) (*backupclient.Backup, error) {
			return v.open(ctx, backupclient.Selection{Cluster: id, Own: own})
		}
		return rebuild.Run(ctx)
	}
}
