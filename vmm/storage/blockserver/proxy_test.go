package blockserver

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/testtier"
)

// startProxy creates a durable file of zeros, and returns its proxy with the path that a hypervisor would open.
func startProxy(t testing.TB, source string, mib uint64) (*guest, string) {
	check(t, durable.WriteFile(source, make([]byte, mib<<20), 0o600))
	r := &rig{t: t, mib: mib, proxied: source, writer: newHost(t, testUser(), &logv1.CopyLabel{})}
	g, path := r.startServer(true)
	return g, fmt.Sprintf("/proc/%d/root%s", g.server.Process.Pid, path)
}

// openUnpolled avoids os.OpenFile, which would add a FUSE file to Go's poller.
func openUnpolled(t testing.TB, path string, flags int) *os.File {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC|flags, 0)
	check(t, err)
	file := os.NewFile(uintptr(fd), path)
	t.Cleanup(func() { file.Close() })
	return file
}

func TestSyncThroughProxySurvivesPowerCut(t *testing.T) {
	for name, flags := range map[string]int{"fsync": 0, "O_DSYNC": unix.O_DSYNC} {
		t.Run(name, func(t *testing.T) {
			disk := testtier.NewDisk(t)
			source := filepath.Join(disk.Dir, DiskFile)
			g, path := startProxy(t, source, 1)
			file := openUnpolled(t, path, flags)
			_, err := file.WriteAt([]byte("confirmed"), 0)
			check(t, err)
			if flags == 0 {
				check(t, file.Sync())
			}

			disk.CutPower()
			if _, err := file.WriteAt([]byte("too late"), 0); err == nil {
				t.Error("the proxy hides an error of the disk")
			}
			file.Close()
			g.server.Process.Kill()
			g.server.Wait()

			disk.PowerOn()
			if content, _ := os.ReadFile(source); !bytes.HasPrefix(content, []byte("confirmed")) {
				t.Error("the confirmed write is lost")
			}
		})
	}
}

// BenchmarkProxy compares single requests through a proxy with those to its file, which is in the page cache.
func BenchmarkProxy(b *testing.B) {
	const mib = 64
	source := filepath.Join(b.TempDir(), DiskFile)
	_, proxied := startProxy(b, source, mib)

	for _, c := range []struct {
		name    string
		bytes   int64
		request func(*os.File, []byte, int64) (int, error)
		syncs   bool
	}{
		{"read-4k", 4096, (*os.File).ReadAt, false},
		{"write-4k", 4096, (*os.File).WriteAt, false},
		{"synced-4k", 4096, (*os.File).WriteAt, true},
		{"read-1m", 1 << 20, (*os.File).ReadAt, false},
		{"write-1m", 1 << 20, (*os.File).WriteAt, false},
	} {
		for way, path := range map[string]string{"file": source, "proxy": proxied} {
			b.Run(c.name+"/"+way, func(b *testing.B) {
				file := openUnpolled(b, path, 0)
				data := make([]byte, c.bytes)
				check(b, file.Sync())
				for b.Loop() {
					_, err := c.request(file, data, rand.Int64N(mib<<20/c.bytes)*c.bytes)
					check(b, err)
					if c.syncs {
						check(b, file.Sync())
					}
				}
			})
		}
	}
}
