package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/packaging"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// idleImage returns an image whose program waits.
func idleImage(config v1.Config) testImage {
	config.Cmd = []string{"sleep", "infinity"}
	config.StopSignal = "SIGKILL"
	return testImage{base: "debian", config: config}
}

// findWritableLayers returns the files of the writable layers on a node.
func (n *Node) findWritableLayers() []string { return n.findVolumeFiles("writable-layer") }

// findVolumeFiles returns the files of a node's own disks with a name, or of its named volumes if the name is empty.
func (n *Node) findVolumeFiles(ownDisk string) (files []string) {
	for _, file := range orPanic(filepath.Glob(filepath.Join(n.DataDir, "host", "volumes", "*", "disk"))) {
		var record struct{ Disk string }
		content, _ := os.ReadFile(filepath.Join(filepath.Dir(file), "volume.json")) // the volume may just have been removed
		if json.Unmarshal(content, &record) == nil && record.Disk == ownDisk {
			files = append(files, file)
		}
	}
	return files
}

func TestWritableLayerAndImageVolumeFollowTheirVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{User: "mail", WorkingDir: "/tmp", Env: []string{"MODE=fast"}, Volumes: map[string]struct{}{"/var/mail/": {}}}))
	c := upForImages(t, 2)
	c.Must("run", "-d", "--name", "db", "--restart", "always", image)
	c.expectOutput(`^mail /tmp fast\n/dev/vd`, "exec", "db", "sh", "-c", "echo $(id -un) $PWD $MODE; grep /var/mail /proc/mounts")
	want := ""
	checkAndAppend := func(vm, step string) {
		t.Helper()
		c.expectOutput("^"+want+want+"$", "exec", vm, "sh", "-c", "for f in /var/tmp/steps /var/mail/steps; do cat $f; echo "+step+" >>$f; done; sync")
		want += step + "\n"
	}
	checkAndAppend("db", "created")
	source := c.HostOf("db")
	c.Must("vm", "migrate", "db")
	checkAndAppend("db", "moved")
	target := c.HostOf("db")
	if used := orPanic(os.Stat(target.findWritableLayers()[0])).Sys().(*syscall.Stat_t).Blocks * 512; target == source || used > 200<<20 {
		t.Errorf("the VM has moved from %s to %s, and its writable layer uses %d MiB", source.Name, target.Name, used>>20)
	}
	c.Must("vm", "restart", "db") // empties the page cache of the guest
	checkAndAppend("db", "restarted")

	c.Must("--yes", "vm", "migrate", "db", "--offline")
	if host := c.HostOf("db"); host != source {
		t.Errorf("after an offline move, the VM is on %s", host.Name)
	}
	checkAndAppend("db", "copied")
	c.Must("stop", "db")
	c.Must("--yes", "vm", "migrate", "db", "--offline")
	c.Must("start", "db")
	if left := source.findWritableLayers(); len(left) > 0 {
		t.Errorf("the writable layer of a stopped VM has not moved: %v", left)
	}
	checkAndAppend("db", "stopped")

	c.Must("stop", "db")
	c.enableBackups()
	c.Must("rm", "db")
	if left := append(source.findWritableLayers(), target.findWritableLayers()...); len(left) > 0 {
		t.Errorf("writable layers outlive their VM: %v", left)
	}
	c.expectOutput(`^db-\S+\n$`, "volume", "list", "-o", "name")
	c.Must("backup", "restore", "-y", "db")
	c.Must("start", "db")
	checkAndAppend("db", "restored")
}

func TestWritableLayerAfterHostLoss(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 3)
	c.Must("node", "cordon", "n1", "n2")
	c.Must("run", "-d", "--name", "stays", "--restart", "always", image)
	c.Must("run", "-d", "--name", "leaves", "--rm", "--copies", "1", image) // without --copies, it would be a one-off
	c.Must("node", "uncordon", "n1", "n2")
	for _, vm := range []string{"stays", "leaves"} {
		c.Must("exec", vm, "sh", "-c", "touch /srv/file; sync")
	}
	c.Node(3).Lose()
	c.Await("leaves", bootTimeout, "runs elsewhere", runsElsewhereThan(c.Node(3)))
	c.expectOutput(`^$`, "exec", "leaves", "ls", "/srv")
	if host := c.HostOf("stays"); host != c.Node(3) {
		t.Errorf("a VM with a writable layer was moved to %s", host.Name)
	}
	c.Node(3).Start().Await()
	c.AwaitReady()
	c.Must("vm", "restart", "stays")
	c.expectOutput(`^file\n$`, "exec", "stays", "ls", "/srv")
}

func TestWritableLayerThatGrowsOnNearlyFullDiskPausesItsVM(t *testing.T) {
	fillDiskUnderWriter(t, "/file")
}

func TestVolumeThatGrowsOnNearlyFullDiskPausesItsVM(t *testing.T) {
	fillDiskUnderWriter(t, "/data/file")
}

func fillDiskUnderWriter(t *testing.T, file string) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1, func(o *options) { o.change = func(_ int, n *Node) { smallDisk(t, n, 1200) } })
	c.Must("volume", "create", "--size", "4g", "data")
	c.Must("run", "-d", "--name", "writer", "-v", "data:/data", image, "sh", "-c", "while sleep 1; do head -c 100k /dev/urandom >>$0 && sync || exit; done", file)
	c.Must("exec", "writer", "true")
	freeBytes := func() int64 {
		var st syscall.Statfs_t
		if err := syscall.Statfs(c.Node(1).DataDir, &st); err != nil {
			t.Fatal(err)
		}
		return int64(st.Bavail) * st.Bsize
	}
	filler := orPanic(os.Create(filepath.Join(c.Node(1).DataDir, "filler")))
	defer filler.Close()
	if err := syscall.Fallocate(int(filler.Fd()), 0, 0, freeBytes()-50<<20); err != nil {
		t.Fatal(err)
	}
	c.Await("writer", bootTimeout, "is paused", func(vm *logv1.VM, _ string) bool { return vm.GetStatus().GetReason() == "DiskFull" })
	c.expectOutput(`paused.*nearly full`, "vm", "explain", "writer")
	if free := freeBytes(); free < 20<<20 {
		t.Errorf("the VM was paused with only %d bytes left", free)
	}
	if err := filler.Truncate(0); err != nil {
		t.Fatal(err)
	}
	c.Await("writer", bootTimeout, "resumes", isRunning)
	c.Must("exec", "writer", "sh", "-c", "cp $0 /copy && sync", file)
}

// openDir lets all users enter a temporary directory.
func openDir(t *testing.T, dir string) {
	if os.Geteuid() != 0 {
		t.Skip("only root can become another user")
	}
	for ; strings.HasPrefix(dir, os.TempDir()+"/"); dir = filepath.Dir(dir) {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWritableLayerIsClonedUnderVMUsers(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.Must("run", "-d", "--name", "a", image)
	c.checkHypervisors("blixard.name=")
	c.Must("exec", "a", "sh", "-c", "touch /srv/file; sync")
	c.Must("snapshot", "create", "a", "saved")
	c.Must("vm", "clone", "saved", "b")
	c.expectOutput(`^file\n$`, "exec", "b", "ls", "/srv")
}

func TestRunWithoutRoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	const user = 65534
	image := startRegistry(t).Add("db", idleImage(v1.Config{Volumes: map[string]struct{}{"/data": {}}}))
	kernel, _ := guestFiles(t)
	home := t.TempDir()
	openDir(t, home)
	openDir(t, bin)
	cache := filepath.Join(home, ".cache", "blixard")
	copyKernel := exec.Command("cp", append([]string{"-rL", "-t", cache}, orPanic(filepath.Glob(filepath.Dir(kernel)+"/kernel-*"))...)...)
	if err := errors.Join(os.MkdirAll(cache, 0o755), copyKernel.Run(), os.Chown(home, user, user)); err != nil {
		t.Fatal(err)
	}
	must := func(args ...string) string {
		t.Helper()
		cmd := exec.Command(filepath.Join(bin, "blixard"), args...)
		cmd.Dir = home
		cmd.Env = []string{"HOME=" + home, "XDG_RUNTIME_DIR=" + home, "PATH=" + os.Getenv("PATH"), "BLIXARD_KVM=no", "BLIXARD_GUEST_NICE=1", "BLIXARD_ALLOW=process"}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user, Groups: []uint32{team}}}
		r := runAndCapture(t, cmd, "")
		if r.code != 0 {
			t.Fatalf("%v: %v", args, r)
		}
		return r.out
	}
	defer must("node", "stop")
	if out := must("run", "--rm", image, "sh", "-c", "touch /file /data/file && id -un && ls /sys/class/net"); !strings.HasPrefix(out, "root\ne") {
		t.Errorf("the output is %q", out)
	}
	eventually(t, bootTimeout, "--rm deletes the volume of the image", func() error {
		if out := must("volume", "list", "-o", "name"); out != "" {
			return errors.New(out)
		}
		return nil
	})
	must("vm", "create", "nice", "--process", "--", "/bin/sh", "-c", "while sleep 0.2; do cat /proc/self/autogroup || echo nice 1; done")
	eventually(t, bootTimeout, "the session of the program has a lower priority", func() error {
		if out := must("logs", "nice"); !strings.Contains(out, "nice 1") {
			return errors.New(out)
		}
		return nil
	})
	dir := newWorkDir(t)
	checkRights(t, dir, must("run", "--rm", "-v", dir+":/work", "-w", "/work", image, "bash", "-c", tryRights), user)
}

// The machine of this local cluster is a guest with systemd.
func TestRunningLocalClusterReturnsAfterReboot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	c.Must("run", "-d", "--name", "machine", "-m", "1g", registry.Image("systemd"))
	for _, program := range []string{"blixard", "blixard-shim"} {
		c.Must("cp", filepath.Join(bin, program), "machine:/usr/bin")
	}
	await := func(script string) {
		t.Helper()
		c.Eventually(bootTimeout, script, func() error {
			if r := c.Run("exec", "machine", "sh", "-c", "sleep 1; "+script); r.code != 0 {
				return errors.New(r.String())
			}
			return nil
		})
	}
	await("systemctl is-active multi-user.target")
	c.Must("exec", "machine", "env", "BLIXARD_ALLOW=process", "blixard", "vm", "create", "a", "--memory", "32", "--process", "--", "/bin/sh", "-c", "echo >>/starts; exec sleep 1000")
	await("test -s /starts && sync")
	c.Must("vm", "restart", "machine")
	await("test $(wc -l </starts) = 2")
	c.expectOutput(`^inactive\ndisabled\n$`, "exec", "machine", "sh", "-c", "blixard node stop; systemctl is-active "+packaging.DaemonUnit+"; systemctl is-enabled "+packaging.DaemonUnit+" || :")
}

func TestImageUpdateAndRollback(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	registry := startRegistry(t)
	release := func(tag, version, volume string) string {
		return registry.Add("shop:"+tag, idleImage(v1.Config{Env: []string{"V=" + version}, Volumes: map[string]struct{}{volume: {}}}))
	}
	c := upForImages(t, 3)
	// visit appends the version to a file of the writable layer and to one of the volume.
	visit := func(vm, want string) {
		t.Helper()
		c.expectOutput("^"+want+"\n$", "exec", vm, "sh", "-c", "mkdir -p /data; printf $V$E | tee -a /log >>/data/log; sync; echo $(cat /log) $(cat /data/log)")
	}
	change := func(message string, args ...string) {
		t.Helper()
		if r := c.Run(append(args, "--now")...); r.code != 0 || !strings.Contains(r.err, message) {
			t.Fatalf("%v: %v", args, r)
		}
	}
	c.Must("run", "-d", "--name", "web", "-m", "64m", "--size", "256m", "--copies", "2", release("1", "1", "/data"))
	visit("web", "1 1")
	change("layer of web is replaced", "vm", "update", "web", "--image", release("2", "2", "/data"))
	visit("web", "2 12")
	release("2", "3", "/data")
	change("", "vm", "update", "web", "--env", "E=e")
	visit("web", "22e 122e")
	change("layer of web is replaced", "vm", "update", "web", "--pull", "always")
	visit("web", "3e 122e3e")
	change("is unchanged", "vm", "update", "web", "--pull", "always")

	lost := c.HostOf("web")
	lost.Lose()
	c.Await("web", bootTimeout, "runs elsewhere", runsElsewhereThan(lost))
	lost.Start().Await()
	c.AwaitReady()
	change("with the writable layer of that image", "vm", "rollback", "web", "--to", "1")
	visit("web", "11 122e3e1")
	other := release("4", "4", "/other")
	volume := strings.TrimSpace(c.Must("inspect", "-f", "{{(index .Mounts 0).Name}}", "web"))
	c.Fails(failure.ExitConflict, []string{"unused", "--volume " + volume + ":/data"}, "vm", "update", "web", "--image", other)
	change("is replaced", "vm", "update", "web", "--image", other, "--volume", volume+":/data")
	visit("web", "4 122e3e14")
	c.expectOutput(`^/dev/vd`, "exec", "web", "grep", " /other ", "/proc/mounts")
	c.Must("rm", "-f", "web")

	c.Must("run", "-d", "--name", "plain", "-m", "64m", "--size", "256m", "-v", t.TempDir()+":/files:ro", release("5", "5", "/files"))
	visit("plain", "5 5")
	change("is replaced", "vm", "update", "plain", "--image", release("6", "6", "/files"))
	visit("plain", "6 6")
	c.Must("vm", "migrate", "plain")
	c.Must("snapshot", "create", "plain", "saved")
	visit("plain", "66 66")
	change("is replaced", "vm", "update", "plain", "--image", release("7", "7", "/files"))
	visit("plain", "7 7")
	c.Must("snapshot", "restore", "saved") // also brings the image back
	visit("plain", "66 66")
	change("with the writable layer of that image", "vm", "rollback", "plain", "--to", "1")
	visit("plain", "55 55")
}
