package e2e

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/testtier"
)

func (c *Cluster) putSecret(name, value string, flags ...string) {
	c.t.Helper()
	if r := c.RunInput(value, append([]string{"secret", "create", name}, flags...)...); r.code != 0 {
		c.t.Fatal(r)
	}
}

// findCopies returns the files of a cluster, and the arguments and variables of processes, that contain a value.
func (c *Cluster) findCopies(value string) []string {
	c.t.Helper()
	files := append(orPanic(filepath.Glob("/proc/[0-9]*/cmdline")), orPanic(filepath.Glob("/proc/[0-9]*/environ"))...)
	dirs := []string{c.dir}
	for _, n := range c.nodes {
		dirs = append(append(dirs, n.DataDir), n.VMDirs()...)
	}
	for _, dir := range dirs {
		filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.Type().IsRegular() {
				files = append(files, path)
			}
			return nil
		})
	}
	grep := exec.Command("grep", append([]string{"-lsaF", "-f", "-", "--"}, files...)...) // skips the holes of disks
	grep.Stdin = strings.NewReader(value + "\n" + base64.StdEncoding.EncodeToString([]byte(value))[:len(value)] + "\n")
	found, _ := grep.Output() // processes end meanwhile
	return strings.Fields(string(found))
}

func TestSecretReachesOnlyItsGuest(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{User: "mail", Env: []string{"PASSWORD=default", "OF_IMAGE=plain-of-image"}}))
	c := upForImages(t, 3, func(o *options) {
		o.flags = func(i int) []string { return map[bool][]string{true: {"--role", "host"}}[i > 1] }
	})
	server := c.Node(1)
	c.Must("node", "cordon", "n1")
	first := rand.Text()
	second := rand.Text()
	run := []string{"run", "-d", "--name", "db", "--size", "64m", "--read-only", "--restart", "always", "-e", "PLAIN=plain-of-spec",
		"--secret", "pw", "--secret", "pw,type=env,target=PASSWORD", "--secret", "source=pw,target=/etc/app/key,uid=8,mode=0400", image}
	c.Fails(125, []string{"blixard secret create pw FILE"}, run...)
	if r := c.Fails(failure.ExitUsage, []string{"can't read the file"}, "secret", "create", "pw", first); strings.Contains(r.err, first) {
		t.Errorf("the error repeats the argument: %s", r.err)
	}
	c.putSecret("pw", first)
	c.Must(run...)
	expect := func(value string) {
		t.Helper()
		c.expectOutput(fmt.Sprintf("^%s %[1]s %[1]s PASSWORD=%[1]s tmpfs 8 400\n$", value), "exec", "db", "sh", "-c",
			`echo $(cat /run/secrets/pw) $(cat /etc/app/key) $PASSWORD $(grep -z ^PASSWORD /proc/1/environ) $(stat -fc %T /run/secrets) $(stat -c '%u %a' /etc/app/key)`)
	}
	expect(first)
	c.Prints([]string{"pw", "db"}, "secret", "list")
	c.Fails(failure.ExitConflict, []string{"is used by db"}, "secret", "delete", "pw")

	viewer := laptop(t, "BLIXARD_TOKEN="+strings.TrimSpace(c.Must("token", "create", "viewer", "--role", "viewer")))
	for _, args := range []string{"vm get db -o json", "vm list -o yaml", "inspect db", "vm history db -o json", "vm get db --spec", "inspect " + image} {
		if out := viewer.Must(strings.Fields(args)...); strings.Contains(out, "plain-of") || !strings.Contains(out, "(hidden)") {
			t.Errorf("for a viewer, %s prints %s", args, out)
		}
	}
	if vm, err := c.Node(2).Local().API.VM.GetVM(testContext(t), &blixardv1.GetVMRequest{Name: "db"}); err == nil {
		t.Errorf("root on a host reads %v (%v)", vm, err)
	}
	if r := c.RunInput(viewer.Must("vm", "get", "db", "--spec"), "vm", "update", "-f", "-"); r.code == 0 || !strings.Contains(r.err, "PLAIN has the value (hidden)") {
		t.Errorf("a viewer's spec: %v", r)
	}

	c.putSecret("pw", second, "--replace")
	c.Must("vm", "migrate", "db")
	expect(first) // a running guest keeps its value
	c.Must("restart", "db")
	expect(second)

	// A host restarts the VM without a server.
	host := c.HostOf("db")
	vm, _ := c.VM("db")
	server.Stop()
	old := host.PIDOf(vm)
	orPanic(0, syscall.Kill(old, syscall.SIGKILL))
	c.Eventually(bootTimeout, "the host has started the VM with the last value", func() error {
		if !strings.Contains(host.LogTail(1<<20), "the VM gets the value of its last start") {
			return fmt.Errorf("the log ends with %s", host.LogTail(500))
		}
		return nil
	})
	server.Start().Await()
	c.AwaitReady()
	c.Await("db", bootTimeout, "runs again", func(v *logv1.VM, _ string) bool {
		return v.Status.Phase == logv1.Phase_PHASE_RUNNING && v.Status.Attempt > vm.Status.Attempt
	})
	expect(second)

	c.enableBackups()
	c.Must("cluster", "save-state", filepath.Join(c.dir, "cluster.backup"))
	putFile(t, filepath.Join(c.dir, "output"), c.Must("events")+c.Must("logs", "db")+c.Must("exec", "db", "cat", "/proc/cmdline")+c.Must("inspect", "db"))
	if found := append(c.findCopies(first), c.findCopies(second)...); len(found) > 0 {
		t.Errorf("the value is in %v", found)
	}
	if found := c.findCopies("plain-of-spec"); len(found) < 3 { // at least the database, the initrd and the output
		t.Errorf("the search finds a plain variable only in %v", found)
	}

	c.Must("rm", "-f", "db")
	c.Must("secret", "delete", "pw")
	c.Must("backup", "restore", "-y", "db")
	expect(second)
}

func TestSecretSurvivesFailoverAndRestore(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, restartLease)
	create := pushGuest(c)
	c.putSecret("pw", "hunter2")
	c.Fails(failure.ExitUsage, []string{"a process has no guest agent"}, createTicker("process", "--secret", "pw")...)
	c.Must("node", "cordon", "n1", "n2")
	c.Must(create("web", "--secret", "pw")...)
	c.Must("node", "uncordon", "n1", "n2")
	expect := func(c *Cluster, value string) {
		t.Helper()
		c.expectOutput(value, "cp", "web:/run/secrets/pw", "-")
	}
	expect(c, "hunter2")
	c.Node(3).Lose()
	c.Await("web", bootTimeout, "runs elsewhere", runsElsewhereThan(c.Node(3)))
	expect(c, "hunter2")

	backup := filepath.Join(c.dir, "backup")
	keyring := filepath.Join(c.Node(1).DataDir, hostkey.KeyringFile)
	c.Must("cluster", "save-state", backup)
	saved := orPanic(os.ReadFile(keyring))
	c.Node(1).Lose()
	c.Node(2).Lose()
	if bytes.Contains(orPanic(os.ReadFile(backup)), bytes.TrimSpace(saved)) {
		t.Error("the backup has the key of the secrets")
	}
	orPanic(0, os.Remove(keyring))
	c.Node(1).Start().Await()
	c.restoreOn(c.Node(1), backup)
	c.finishRestore()
	c.Await("web", bootTimeout, "names the missing file", messageHas(hostkey.KeyringFile))
	putFile(t, keyring, string(saved))
	c.Await("web", bootTimeout, "runs again", phaseIs(logv1.Phase_PHASE_RUNNING))
	expect(c, "hunter2")
}

func TestFlakeVMGetsSecretsFromItsAgent(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	c.putSecret("pw", "hunter2")
	c.Must("--timeout", "180s", "vm", "create", "web", "--flake", c.writeFlake("one", bootingLines(t)...), "--secret", "pw,target=db/password")
	c.Eventually(bootTimeout, "the guest has the file", func() error {
		if r := c.Run("cp", "web:/run/secrets/db/password", "-"); !strings.Contains(r.out, "hunter2") {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	c.Fails(failure.ExitError, []string{"can't get its secrets", "blixard-agent"},
		"--timeout", "180s", "vm", "create", "bare", "--restart", "never", "--flake", c.writeFlake("two", sleepingLines...), "--secret", "pw")
}
