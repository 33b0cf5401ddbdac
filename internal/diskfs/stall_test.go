package diskfs

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStallIsTheDurationOfABlockedOperation(t *testing.T) {
	for name, kind := range map[string]errorfs.OpKind{
		"create": errorfs.OpCreate, "write": errorfs.OpFileWrite, "sync": errorfs.OpFileSync,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				resume := make(chan struct{})
				fs := &StallFS{FS: errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if op.Kind == kind {
						<-resume
					}
					return nil
				}))}
				<-time.After(time.Hour) // idle time does not count
				go func() {
					f, err := fs.Create("table", vfs.WriteCategoryUnspecified)
					if assert.NoError(t, err) {
						_, err = f.Write([]byte("rows"))
						assert.NoError(t, err)
						assert.NoError(t, f.Sync())
						assert.NoError(t, f.Close())
					}
				}()
				<-time.After(time.Minute)
				require.Equal(t, time.Minute, fs.Stall())
				close(resume)
				synctest.Wait()
				require.Zero(t, fs.Stall())
			})
		})
	}
}
