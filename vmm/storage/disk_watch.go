package storage

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	// probeInterval is the pause between two writes that test the disk.
	probeInterval = 3 * time.Second
	// hangSeconds is how long such a write may take. A backup may freeze a file system for a few seconds.
	hangSeconds = 15
	// probeBytes is the size of such a write.
	probeBytes = 4096
)

// WatchDisk writes to the disk of a directory until ctx ends. It calls changed when a write hangs, and when that
// write has returned. An error counts as a response.
func WatchDisk(ctx context.Context, dir string, changed func(hangs bool)) {
	probe := diskProbe{dir: dir}
	for {
		if !ctxtime.Sleep(ctx, probeInterval) {
			probe.close()
			return
		}

		returned := make(chan struct{})
		go func() {
			_ = probe.write() // only the duration matters
			close(returned)
		}()
		if returnsInTime(returned) {
			continue
		}

		changed(true)
		select {
		case <-returned:
			changed(false)
		case <-ctx.Done():
			go func() { // the write still uses the file
				<-returned
				probe.close()
			}()
			return
		}
	}
}

// WriteProbe writes and syncs one block on the disk of a directory. It does not return while the disk hangs.
func WriteProbe(dir string) error {
	probe := diskProbe{dir: dir}
	defer probe.close()
	return probe.write()
}

// returnsInTime waits in steps, so that a pause of the whole machine does not count against the disk.
func returnsInTime(returned <-chan struct{}) bool {
	for range hangSeconds {
		select {
		case <-returned:
			return true
		case <-time.After(time.Second):
		}
	}
	return false
}

// diskProbe overwrites one block of a file without a name. That needs no free space and no commit of a journal.
type diskProbe struct {
	dir  string
	file *os.File // nil until it could be created
}

func (p *diskProbe) write() error {
	if p.file == nil {
		file, err := os.CreateTemp(p.dir, "probe*"+tempSuffix) // Volumes.Recover removes it after a crash
		if err != nil {
			return err
		}
		_ = os.Remove(file.Name())
		p.file = file
	}

	if _, err := p.file.WriteAt(make([]byte, probeBytes), 0); err != nil {
		return err
	}
	return unix.Fdatasync(int(p.file.Fd()))
}

func (p *diskProbe) close() {
	if p.file != nil {
		_ = p.file.Close() // the file has no data to keep
	}
}
