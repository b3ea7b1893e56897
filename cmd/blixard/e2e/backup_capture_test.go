package e2e

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/testtier"
)

// resticGate is a directory with a program restic, which lets a test delay the uploads of the real one, or fail them.
type resticGate struct {
	t   *testing.T
	dir string
}

func newResticGate(t *testing.T) resticGate {
	testtier.SkipUnlessSlow(t)
	skipWithoutTools(t, "restic")
	g := resticGate{t, t.TempDir()}
	script := fmt.Sprintf(`#!/bin/sh
case " $* " in *" backup "*)
	while [ -e %[1]s/hold ]; do touch %[1]s/held; sleep 0.2; done
	[ ! -e %[1]s/fail ] || exit 1
esac
exec %[2]s "$@"`, g.dir, orPanic(exec.LookPath("restic")))
	orPanic(0, os.WriteFile(filepath.Join(g.dir, "restic"), []byte(script), 0o755))
	return g
}

// install makes the first node, which has the directory of the backups, use the gate.
func (g resticGate) install(c *Cluster) {
	server := c.Node(1)
	server.Stop()
	server.Env = append(server.Env, "PATH="+g.dir+":"+os.Getenv("PATH"))
	server.Start().Await()
	c.AwaitReady()
}

func (g resticGate) set(flag string) (unset func()) {
	putFile(g.t, filepath.Join(g.dir, flag), "")
	return func() { os.Remove(filepath.Join(g.dir, flag)) }
}

// awaitHeld waits for an upload that the flag "hold" delays.
func (g resticGate) awaitHeld(c *Cluster) {
	held := filepath.Join(g.dir, "held")
	os.Remove(held)
	c.Eventually(5*time.Minute, "an upload waits", func() error { return os.Remove(held) })
}

func (c *Cluster) backupsOf(name string) []*blixardv1.Backup {
	return orPanic(c.Node(1).Client().API.Backup.ListBackups(c.t.Context(), &blixardv1.ListBackupsRequest{Name: name})).Backups
}

// backUpOne makes a backup of one VM, and returns it.
func (c *Cluster) backUpOne(name string) *blixardv1.Backup {
	c.t.Helper()
	c.backUp(name)
	return slices.MaxFunc(c.backupsOf(name), func(a, b *blixardv1.Backup) int { return a.Time.AsTime().Compare(b.Time.AsTime()) })
}

// backupChain is the test guest as the VM db, with the volume data. The guest writes only what the test asks for.
type backupChain struct {
	*Cluster
	writes, links int
}

// write changes a piece that no earlier call has changed.
func (c *backupChain) write() {
	c.writes++
	c.Eventually(bootTimeout, "the guest writes", func() error {
		if r := c.Run("exec", "db", "put", guestDevice, fmt.Sprint("write-", c.writes), fmt.Sprint(c.writes*mebibyte)); r.code != 0 {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// chainPieces is the number of pieces with data.
const chainPieces = 64

// addLink writes, makes a backup, and compares its restored image with the source. The backup may read at most some pieces.
func (c *backupChain) addLink(after string, maxPieces uint64) {
	c.t.Helper()
	c.write()
	backup := c.backUpOne("db")
	want := sha256.Sum256(orPanic(os.ReadFile(c.writersFile("data"))))

	c.links++
	name := fmt.Sprint("restored-", c.links)
	c.Must("backup", "restore", "volume/data", "--at", backup.Id, "--name", name)
	if got := sha256.Sum256(orPanic(os.ReadFile(c.writersFile(name)))); got != want {
		c.t.Errorf("after %s: the restored image has the hash %x, and its source %x", after, got, want)
	}
	if backup.ReadBytes > maxPieces*hostv1.PieceBytes {
		c.t.Errorf("after %s: the backup has read %d pieces, want at most %d", after, backup.ReadBytes/hostv1.PieceBytes, maxPieces)
	}
	c.t.Logf("after %s: read %d bytes, added %d", after, backup.ReadBytes, backup.AddedBytes)
	c.Must("volume", "delete", "-y", name)
}

func (c *backupChain) awaitMirror() {
	c.Await("db", bootTimeout, "has an in-sync copy", func(vm *logv1.VM, _ string) bool { return len(vm.GetCopyNodes()) == 1 })
}

// With one copy, QEMU tracks the changes, and with two the block server. Each event follows a write that no backup has.
func TestChainOfBackups(t *testing.T) {
	for _, copies := range []string{"1", "2"} {
		t.Run(copies, func(t *testing.T) {
			gate := newResticGate(t)
			c := &backupChain{Cluster: startSlowCluster(t)}
			c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TIMEOUT=10m")
			gate.install(c.Cluster)

			c.Must("node", "cordon", "n1")
			c.Must("volume", "create", "data", "--size", "48", "--copies", copies)
			c.Must(pushGuest(c.Cluster)("db", "--restart", "always", "--copies", copies, "--volume", "data")...)
			c.write()
			c.Must("exec", "db", "put", "-bytes", fmt.Sprint(chainPieces*hostv1.PieceBytes), guestDevice, "old", "0")
			c.enableBackups()
			c.Must("snapshot", "create", "db", "early")
			c.addLink("a snapshot", 1)

			c.write()
			repair := gate.set("fail")
			c.Fails(failure.ExitError, []string{"can't back up db"}, "backup", "create", "db")
			c.write()
			repair()
			c.addLink("a failure", 3)

			c.write()
			c.Must("snapshot", "restore", "-y", "early")
			c.addLink("a revert", chainPieces)

			if copies == "2" {
				c.awaitMirror()
			}
			c.write()
			c.Must("vm", "migrate", "db")
			c.addLink("a move", chainPieces)

			if copies == "2" {
				c.awaitMirror()
				c.write()
				c.Must("node", "uncordon", "n1")
				c.HostOf("db").Lose()
				c.addLink("a failover", chainPieces)
			}
			c.addLink("nothing else", 1)

			// No tracking sees a write on the host.
			file := orPanic(os.OpenFile(c.writersFile("data"), os.O_WRONLY, 0))
			defer file.Close()
			orPanic(file.WriteAt([]byte("behind the back of the VM"), 40*mebibyte))
			c.backUp("--read-all", "db")
			c.Prints([]string{"a change that was not tracked"}, "cluster", "status")
			c.addLink("a missed change", chainPieces+1) // the cluster no longer trusts the tracking
		})
	}
}

// openScratchFiles returns the number of descriptors for the temporary data of backups on a node.
func openScratchFiles(n *Node) (count int) {
	for _, fd := range orPanic(filepath.Glob("/proc/[0-9]*/fd/*")) {
		path, _ := os.Readlink(fd)
		if strings.HasPrefix(path, filepath.Join(n.DataDir, "host")) && strings.Contains(filepath.Base(path), "backup") {
			count++
		}
	}
	return count
}

// The VM runs on another node than the server, and writes all the time. The server stalls in the upload of the first
// disk, while the host has not sent all of the second one.
func TestGuestSurvivesFailedBackups(t *testing.T) {
	gate := newResticGate(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{Volumes: map[string]struct{}{"/var/mail/": {}}}))
	c := upForImages(t, 2)
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket())
	gate.install(c)
	c.Must("node", "cordon", "n1")
	c.Must("run", "-d", "--name", "db", "--on-host-loss", "wait", image, "sh", "-c", "while sleep 1; do date >>/srv/log && sync /srv/log || exit; done")
	c.Must("node", "uncordon", "n1")
	c.enableBackups()
	c.Must("exec", "db", "sh", "-c", "for i in $(seq 40); do cat /bin/bash; done | tee /srv/data >/var/mail/data") // more than the buffers on the way
	before, _ := c.VM("db")

	host := c.Node(2)
	for _, how := range []struct {
		name            string
		fail, afterward func()
	}{
		{"killed server", func() { c.Node(1).Kill() }, func() { c.Node(1).Start().Await(); c.AwaitReady() }},
		{"killed daemon", func() { host.Kill(); host.Start().Await() }, func() { c.AwaitReady() }},
		{"migration", func() { c.Must("vm", "migrate", "db") }, func() {}},
	} {
		release := gate.set("hold")
		run := c.Command(t.Context(), "backup", "create", "--read-all", "db")
		orPanic(0, run.Start())
		gate.awaitHeld(c)
		if openScratchFiles(host) == 0 {
			t.Fatalf("%s: the capture has ended too early", how.name)
		}

		c.Must("exec", "db", "sh", "-c", "date >/srv/during; sync")
		how.fail()
		c.Eventually(2*time.Minute, how.name+": the saved data are released", func() error {
			if n := openScratchFiles(host); n > 0 {
				return fmt.Errorf("%d files are open", n)
			}
			return nil
		})
		release()
		how.afterward()

		// A server that returns repeats the backup, and the command may wait for that.
		if err := run.Wait(); err == nil && how.name != "killed server" {
			t.Errorf("%s: the backup has succeeded", how.name)
		}
		if now, _ := c.VM("db"); how.name != "migration" && now.GetStatus().GetAttempt() != before.GetStatus().GetAttempt() {
			t.Errorf("%s: the VM was restarted", how.name)
		}

		c.Must("exec", "db", "sh", "-c", "echo "+how.name+" | tee /srv/after /var/mail/after") // without a sync
		if notes := c.backUpOne("db").Notes; len(notes) > 0 {
			t.Errorf("%s: the next backup has the notes %q", how.name, notes)
		}
	}

	c.Must("exec", "db", "rm", "/srv/after", "/var/mail/after")
	c.Must("backup", "restore", "-y", "vm/db")
	c.expectOutput(`^migration\nmigration\n$`, "exec", "db", "cat", "/srv/after", "/var/mail/after")
}

// A VM that has started before the backups were enabled is paused for a copy, until its next start.
func TestBackupUnderCloudHypervisor(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if os.Geteuid() != 0 || !fileExists("/dev/fuse") || !fileExists("/dev/kvm") {
		t.Skip("needs root, FUSE, and /dev/kvm for --kvm yes")
	}
	t.Parallel()
	programs := t.TempDir()
	orPanic(0, os.Symlink(orPanic(os.Executable()), filepath.Join(programs, fakevmm.CloudHypervisor)))
	kernel := filepath.Join(programs, "kernel")
	putFile(t, kernel, "\x7fELF, and the rest is of no importance")
	if exec.Command("cp", "--reflink", kernel, kernel+"2").Run() == nil {
		t.Skip("needs a file system without reflinks")
	}

	c := startCluster(t, 1, func(o *options) {
		o.change = func(_ int, n *Node) { n.Env = append(n.Env, "BLIXARD_KVM=yes", "PATH="+programs+":"+os.Getenv("PATH")) }
	})
	c.Must("volume", "create", "data", "--size", "256")
	c.Must("vm", "create", "web", "--hypervisor", "cloud-hypervisor", "--memory", "192", "--kernel", kernel, "--volume", "data",
		"--cmdline", "blixard.tick=200ms")
	c.enableBackups()
	file := orPanic(os.OpenFile(c.writersFile("data"), os.O_WRONLY, 0))
	defer file.Close()
	const dataBytes = 240 << 20 // with the file's own metadata, this stays below the limit for a copy
	orPanic(file.Write(bytes.Repeat([]byte("data"), dataBytes/4)))

	// The daemon is killed in the pause, and the next one resumes the guest.
	host := c.Node(1)
	c.Must("--no-wait", "backup", "create", "web")
	awaitLocalCopy(t, host)
	host.Kill()
	host.Start().Await()
	tick := c.lastTick("web")
	c.Await("web", bootTimeout, "continues", func(vm *logv1.VM, _ string) bool {
		return vm.GetStatus().GetAttempt() == 1 && c.lastTick("web") > tick+3
	})

	const remedy = "restart the VM once"
	if notes := fmt.Sprint(c.backUpOne("web").Notes); !strings.Contains(notes, remedy) {
		t.Errorf("the backup has the notes %s", notes)
	}
	c.Must("vm", "restart", "web")
	c.backUp("web")
	if backup := c.backUpOne("web"); backup.ReadBytes > 0 || strings.Contains(fmt.Sprint(backup.Notes), remedy) {
		t.Errorf("after the restart, the backup of an unchanged disk is %v", backup)
	}
}

// awaitLocalCopy returns as soon as a node has begun to fill a scratch file.
func awaitLocalCopy(t *testing.T, n *Node) {
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		for _, fd := range orPanic(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.PID))) {
			path, _ := os.Readlink(fd)
			if info, err := os.Stat(fd); err == nil && info.Size() > 0 && strings.Contains(path, "/volumes/backup") {
				return
			}
		}
	}
	t.Fatal("the host has made no copy")
}
