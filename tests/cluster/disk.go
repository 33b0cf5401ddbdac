package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// Disk is a small file system for one member, which a test can fill and freeze.
type Disk struct {
	// Mount is the mount point.
	Mount          string
	image, ballast string
}

const (
	diskBytes = 1 << 30 // size of the sparse image file
	// These are the ioctl requests that freeze and thaw a file system. linux/fs.h defines them as
	// FIFREEZE, _IOWR('X', 119, int), and FITHAW, _IOWR('X', 120, int).
	fiFreeze = 0xc0045877
	fiThaw   = 0xc0045878
)

// NewDisk mounts an ext4 image below dir. It needs root and loop devices, and its error says which
// is missing.
func NewDisk(dir string) (*Disk, error) { return NewDiskOfSize(dir, diskBytes) }

// NewDiskOfSize is like NewDisk, for an image of the given size.
func NewDiskOfSize(dir string, bytes int64) (*Disk, error) {
	d := &Disk{Mount: filepath.Join(dir, "disk"), image: filepath.Join(dir, "disk.img")}
	d.ballast = filepath.Join(d.Mount, "ballast")
	if err := os.MkdirAll(d.Mount, 0o700); err != nil {
		return nil, err
	}
	f, err := os.Create(d.image)
	if err != nil {
		return nil, err
	}
	err = errors.Join(f.Truncate(bytes), f.Close())
	if err != nil {
		return nil, err
	}
	for _, args := range [][]string{{"mkfs.ext4", "-q", "-m", "0", d.image}, {"mount", "-o", "loop", d.image, d.Mount}} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%s: %w: %s", args[0], err, out)
		}
	}
	return d, nil
}

// Fill uses up all free space on the disk.
func (d *Disk) Fill() error {
	f, err := os.Create(d.ballast)
	if err != nil {
		return err
	}
	defer f.Close()
	for size := int64(64 << 20); size >= 4096; {
		st, err := f.Stat()
		if err != nil {
			return err
		}
		err = unix.Fallocate(int(f.Fd()), 0, st.Size(), size)
		switch {
		case errors.Is(err, syscall.ENOSPC):
			size /= 2
		case err != nil:
			return fmt.Errorf("filling the disk: %w", err)
		}
	}
	return nil
}

// Empty frees the space that Fill used.
func (d *Disk) Empty() error { return os.Remove(d.ballast) }

// Freeze blocks all writes until Thaw.
func (d *Disk) Freeze() error { return d.control(fiFreeze) }

// Thaw unblocks writes. It does nothing if the disk is not frozen.
func (d *Disk) Thaw() error {
	if err := d.control(fiThaw); !errors.Is(err, syscall.EINVAL) {
		return err
	}
	return nil
}

func (d *Disk) control(request uint) error {
	f, err := os.Open(d.Mount)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.IoctlSetInt(int(f.Fd()), request, 0); err != nil {
		return fmt.Errorf("freezing or thawing %s: %w", d.Mount, err)
	}
	return nil
}

// Close thaws and unmounts the disk. The member must have exited.
func (d *Disk) Close() error {
	thawed := d.Thaw()
	out, err := exec.Command("umount", d.Mount).CombinedOutput()
	if err != nil {
		return errors.Join(thawed, fmt.Errorf("unmounting %s: %w: %s", d.Mount, err, out))
	}
	return thawed
}
