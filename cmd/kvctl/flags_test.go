package main

import (
	"regexp"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestEveryFlagForAPeriodAcceptsDays(t *testing.T) {
	inSeconds, inDays := regexp.MustCompile(`seconds|ttl|timeout|interval`), regexp.MustCompile(`days`)
	checked := map[string]bool{}
	for _, cmd := range allCommands(newRoot()) {
		require.NoError(t, cmd.ParseFlags(nil)) // adds the global flags
		cmd.Flags().VisitAll(func(flag *pflag.Flag) {
			want := "336h0m0s"
			switch kind := flag.Value.Type(); {
			case kind == "duration":
			case kind != "bool" && inSeconds.MatchString(flag.Name):
				want = "1209600"
			case inDays.MatchString(flag.Name):
				want = "14"
			default:
				return
			}
			defer flag.Value.Set(flag.DefValue) // etcdctl keeps some values in globals
			for _, text := range []string{"14d", "2w", "13d24h", "14 days", want} {
				require.NoError(t, flag.Value.Set(text), "%s --%s", cmd.CommandPath(), flag.Name)
				require.Equal(t, want, flag.Value.String(), "%s --%s", cmd.CommandPath(), flag.Name)
			}
			require.Error(t, flag.Value.Set("soon"), "%s --%s", cmd.CommandPath(), flag.Name)
			checked[want] = true
		})
	}
	require.Len(t, checked, 3)
}

func TestFractionOfAUnitIsRejected(t *testing.T) {
	for want, args := range map[string][]string{
		"whole number of days":    {"cluster", "settings", "set", "backup-keep-days", "36h"},
		"whole number of seconds": {"lease", "grant", "1500ms"},
	} {
		_, errs, code := kvctl(args...)
		require.NotZero(t, code)
		require.Contains(t, errs, want)
	}
}
