package backupcmd

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/feature/archive"
)

func TestParseDays(t *testing.T) {
	days, err := parseDays("30d")
	require.NoError(t, err)
	require.Equal(t, 30, days)
	for _, text := range []string{"0d", "-1d", "3h", "d", "1.5d"} {
		_, err := parseDays(text)
		require.ErrorContains(t, err, "not a number of days", text)
	}
}

// Invalid arguments are reported before kvctl contacts the cluster.
func TestBackupRejectsInvalidArguments(t *testing.T) {
	for _, row := range []struct {
		args []string
		want string
	}{
		{[]string{"start", "ftp://host/backups"}, "it has to be file:///directory or s3://bucket/prefix"},
		{[]string{"start", "s3://a:b@bucket/x"}, "holds no credentials"},
		{[]string{"start", "file:///mnt", "--keep", "soon"}, "not a number of days"},
		{[]string{"start", "file:///mnt", "--encrypt-to", "age1typo"}, "cannot be read"},
		{[]string{"start", "file:///mnt", "--encrypt-to", "nobody.txt"}, "neither a public key"},
		{[]string{"start", "file:///mnt", "--encrypt-to", "AGE-SECRET-KEY-1"}, "is a private key"},
		{[]string{"verify", "file:///mnt", "--identity", "nobody.txt"}, "--identity: open nobody.txt"},
		{[]string{"rebuild", "file:///mnt", "--only", ""}, "--only is empty"},
		{[]string{"rebuild", "file:///mnt", "--no-backup", "--backup-to", "file:///b"}, "cannot be combined"},
		{[]string{"prefer", "file:///mnt"}, "with --timeline"},
		{[]string{"restore", "file:///mnt"}, "with -o"},
		{[]string{"restore", "file:///mnt", "-o", "x", "--at", "soon"}, "is not a valid time"},
		{[]string{"restore", "file:///mnt", "-o", "x", "--at", "2026-12-01 14:05", "--rev", "5"}, "give one"},
		{[]string{"restore", "file:///mnt", "-o", "x", "--rev", "-5"}, "is not a valid revision"},
		{[]string{"restore", "file:///there/is/none", "-o", "x"}, "there is no directory /there/is/none here"},
	} {
		var out bytes.Buffer
		root := clitest.NewRoot(NewCommand)
		root.SetArgs(append([]string{"backup"}, row.args...))
		root.SetOut(&out)
		root.SetErr(&out)
		require.ErrorContains(t, root.Execute(), row.want, "%v", row.args)
	}
}

func TestBackupStatusShowsTargetProgressAndProblems(t *testing.T) {
	oldest := time.Date(2026, 12, 1, 14, 5, 0, 0, time.UTC)
	b := &backupStatus{Target: "file:///mnt", KeepDays: 30, Members: []backupMember{
		{Member: "m1", Writing: true, BehindSeconds: 90, Error: "there is\nno directory"},
		{Member: "m2", Writing: true, BehindSeconds: 2, Revision: 70, Timeline: "0000000000000007-0000",
			BaseRevision: 5, BaseSeconds: 7200, Oldest: &oldest, Keys: 1, GapFrom: 21, GapTo: 30},
	}}
	var out bytes.Buffer
	require.NoError(t, b.show(&out))
	for _, text := range []string{"file:///mnt", "30 days", "Written by     m2", "up to revision 70", "revision 5, 2 h ago",
		"2026-12-01 14:05:00 UTC", "m1: there is", "for 1 public key", "revisions 21 to 30 cannot be restored"} {
		require.Contains(t, out.String(), text)
	}
	out.Reset()
	require.NoError(t, (&backupStatus{}).show(&out))
	require.Contains(t, out.String(), "There is no continuous backup")
}

func TestBackupVerifyPrintsRestorableRevisions(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, showVerified(&out, &archive.Verified{From: 5, To: 9, Files: 1, Changes: 4, Keys: 1, Hashes: 2}))
	require.Equal(t, "Every revision from 5 to 9 can be restored. Read 1 file with 4 changes.\nRevision 9 has 1 key.\n"+
		"The replayed state matches the cluster's hashes and later snapshots at 2 revisions.\n", out.String())
}

func TestBackupStatusClaimsNothingAboutUnseenFiles(t *testing.T) {
	for want, b := range map[string]backupStatus{
		"unknown until":     {Members: []backupMember{{Writing: true, Error: "there is no directory"}}},
		"earlier timelines": {Members: []backupMember{{Writing: true, Revision: 5, Timeline: "0000000000000007-0001"}}},
		"paused":            {Paused: true},
	} {
		var out bytes.Buffer
		b.Target = "file:///mnt"
		require.NoError(t, b.show(&out))
		require.Contains(t, out.String(), want)
		require.NotRegexp(t, "nothing can be restored|revision 0", out.String())
	}
}

func TestBackupStatusFailsUnlessChangesAreStored(t *testing.T) {
	stuck := backupMember{Member: "m1", Writing: true, BehindSeconds: 5, Error: "there is no directory"}
	failing := &backupStatus{Members: []backupMember{stuck}}
	require.ErrorContains(t, failing.failure(), "m1 reports: there is no directory")
	require.Error(t, (&backupStatus{AlsoIncluded: failing}).failure())
	require.ErrorContains(t, (&backupStatus{Members: []backupMember{{Writing: true, BehindSeconds: 60}}}).failure(), "behind")
	require.NoError(t, (&backupStatus{Members: []backupMember{stuck, {Member: "m2", Writing: true}}}).failure())
	require.NoError(t, (&backupStatus{}).failure())
}
