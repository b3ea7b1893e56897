package e2e

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// recipe is the section "Nightly backups" of docs/backup.md, with its paths moved to a directory.
type recipe struct {
	*Cluster
	root     string
	consoles []string // the commands of each console block
}

var recipePaths = regexp.MustCompile(`/etc/|/usr/local/|/var/`)

func installRecipe(t *testing.T, c *Cluster) *recipe {
	r := &recipe{Cluster: c, root: t.TempDir()}
	_, text, _ := strings.Cut(string(orPanic(os.ReadFile("../../../docs/backup.md"))), "\n## Nightly backups\n")
	text = recipePaths.ReplaceAllString(text, r.root+"$0")
	text = regexp.MustCompile(`sftp:\S+`).ReplaceAllString(text, r.root+"/repository")
	for _, block := range regexp.MustCompile("(?s)```(\\w+)\n(.*?)```").FindAllStringSubmatch(text, -1) {
		if block[1] == "console" {
			r.consoles = append(r.consoles, regexp.MustCompile(`(?m)^\$ `).ReplaceAllString(block[2], ""))
			continue
		}
		path := regexp.MustCompile(`(?m)^# (/\S+)$`).FindStringSubmatch(block[2])[1]
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(block[2]), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// shell runs commands with the cluster's address. systemctl only edits the links in the recipe's directory.
func (r *recipe) shell(commands string) result {
	r.t.Helper()
	cmd := exec.CommandContext(r.t.Context(), "bash", "-e", "-o", "pipefail", "-c", strings.ReplaceAll(commands, "enable --now", "enable --root ."))
	cmd.Dir = r.root
	cmd.Env = append(r.Command(r.t.Context()).Env, "PATH="+bin+":"+os.Getenv("PATH"))
	return runAndCapture(r.t, cmd, "")
}

func (r *recipe) mustShell(commands string) result {
	r.t.Helper()
	res := r.shell(commands)
	if res.code != 0 {
		r.t.Fatalf("%s: %v", commands, res)
	}
	return res
}

var _ = documented("backup.md", "Nightly backups", func(p *page) {
	t := p.T
	for _, program := range []string{"restic", "jq", "systemd-analyze"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	image := startRegistry(t).Add("db", idleImage(v1.Config{Volumes: map[string]struct{}{"/var/mail/": {}}}))
	c := upForImages(t, 1)
	r := installRecipe(t, c)
	r.mustShell(r.consoles[0])
	if res := r.mustShell("systemd-analyze verify etc/systemd/system/blixard-backup.*"); strings.Contains(res.err, "blixard-backup") {
		t.Error(res)
	}
	const environment = "set -a; . $(sed -n 's/^EnvironmentFile=//p' etc/systemd/system/*.service); "
	const service = environment + "$(sed -n 's/^ExecStart=//p' etc/systemd/system/*.service)"

	c.Must("run", "-d", "--name", "db", image)
	c.Must("vm", "create", "excluded", "--label", "backup=no", "--process", "--", "/bin/sleep", "1000000")
	c.Must("exec", "db", "sh", "-c", "echo first | tee /srv/layer /var/mail/volume") // without a sync
	if res := r.mustShell(service); !strings.Contains(res.err, "The file systems were frozen") {
		t.Error(res)
	}
	c.Must("exec", "db", "sh", "-c", "echo second | tee /srv/layer /var/mail/volume; sync")

	// The next backup of the same day breaks off, and so does an earlier run of the script.
	r.mustShell(environment + "echo killed | restic backup --tag unconfirmed --stdin --stdin-filename vm-db")
	res := r.shell(`blixard() { if [[ $* = *"vm backup"* ]]; then command blixard "$@" | head -c 5000000; else command blixard "$@"; fi; }
		export -f blixard; ` + service)
	if res.code != 1 || !strings.Contains(res.err, "the backup vm-db has failed") {
		t.Error(res)
	}
	list := r.mustShell(environment + `restic snapshots --json | jq -r '.[] | .paths[0] + " " + .tags[0]' | sort | uniq -c | grep -v '/cluster blixard'`)
	if strings.TrimSpace(list.out) != "1 /vm-db blixard" {
		t.Error(list)
	}

	r.mustShell(r.consoles[1])
	c.expectOutput(`^first\nfirst\n$`, "exec", "db2", "cat", "/srv/layer", "/var/mail/volume")
	if _, err := backupfile.VerifyCluster(orPanic(os.Open(filepath.Join(r.root, "last.backup")))); err != nil {
		t.Error(err)
	}
	for _, command := range p.commands {
		command.hasRun = strings.Contains(r.consoles[0]+r.consoles[1], recipePaths.ReplaceAllString(command.text, r.root+"$0"))
	}
})

// The VM runs on another node than the server, and writes all the time.
func TestGuestSurvivesFailedBackups(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 2)
	c.Must("node", "cordon", "n1")
	c.Must("run", "-d", "--name", "db", image, "sh", "-c", "while sleep 1; do date >>/srv/log && sync || exit; done")
	c.Must("node", "uncordon", "n1")
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).server())
	c.Must("exec", "db", "sh", "-c", "for i in $(seq 64); do cat /bin/bash; done >/srv/data") // more than the buffers on the way
	before, _ := c.VM("db")
	scratchFiles := func() (n int) {
		for _, fd := range orPanic(filepath.Glob("/proc/[0-9]*/fd/*")) {
			if path, _ := os.Readlink(fd); strings.HasPrefix(path, c.Node(2).DataDir) && strings.Contains(path, "backup.tmp") {
				n++
			}
		}
		return n
	}
	for _, how := range []struct {
		name string
		fail func(*exec.Cmd)
	}{
		{"killed client", func(cmd *exec.Cmd) { cmd.Process.Kill() }},
		{"killed daemon", func(*exec.Cmd) { c.Node(2).Kill(); c.Node(2).Start().Await(); c.AwaitReady() }},
		{"migration", func(*exec.Cmd) { c.Must("vm", "migrate", "db") }},
	} {
		cmd := c.Command(t.Context(), "vm", "backup", "db", "-")
		out := orPanic(cmd.StdoutPipe())
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		for scratchFiles() == 0 {
			if _, err := io.CopyN(io.Discard, out, 2<<20); err != nil {
				t.Fatalf("%s: the backup has ended too early: %v", how.name, err)
			}
		}
		c.Must("exec", "db", "sh", "-c", "date >/srv/during; sync")
		how.fail(cmd)
		c.Eventually(2*time.Minute, how.name+": the saved data are released", func() error {
			if n := scratchFiles(); n > 0 {
				return fmt.Errorf("%d files are open", n)
			}
			return nil
		})
		_, _ = io.Copy(io.Discard, out)
		if !errors.As(cmd.Wait(), new(*exec.ExitError)) {
			t.Errorf("%s: the backup has succeeded", how.name)
		}
		c.Must("exec", "db", "sh", "-c", "date >/srv/after; sync")
		if now, _ := c.VM("db"); how.name != "migration" && now.GetStatus().GetAttempt() != before.GetStatus().GetAttempt() {
			t.Errorf("%s: the VM was restarted", how.name)
		}
	}
	c.expectOutput(`"frozen": true`, "vm", "backup", "db", filepath.Join(t.TempDir(), "backup"), "-o", "json")
}

// The own disk of a VM with copies is in a volume, which QEMU reaches through the block server.
// The disk has the size of a container's writable layer, and is nearly all holes.
func TestBackupHasDiskWithCopiesOnce(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 2, func(o *options) { o.flags = func(int) []string { return []string{"--disk", "100GiB"} } })
	c.Must(pushGuest(c)("web", "--copies", "2", "--disk", "name=own,size=20GiB", "--cmdline", "blixard.note=own")...)
	c.awaitTick("web", 1)
	vm, _ := c.VM("web")
	for _, state := range []string{"running", "stopped"} {
		file := filepath.Join(t.TempDir(), "backup")
		c.expectOutput(`with 1 disk\.`, "vm", "backup", "web", file)
		c.Must("vm", "stop", "web")
		c.Must("--timeout", "120s", "vm", "restore", file, "--name", state)
		c.AwaitOutput(fmt.Sprintf("disk own of %d holds %q", 20<<30, "uid="+vm.GetUid()+" attempt=1"), "logs", state)
	}
}

// A restored VM gets the copies of its backup, as far as the cluster has hosts for them.
func TestRestoredVMGetsItsCopies(t *testing.T) {
	c := startSlowCluster(t)
	source := filepath.Join(t.TempDir(), "source")
	file := filepath.Join(t.TempDir(), "backup")
	putFile(t, source, "content")
	c.Must("image", "push", source, "source")
	c.Must("volume", "create", "data", "--size", "8", "--copies", "3")
	c.Must(pushGuest(c)("web", "--volume", "data", "--disk", "name=fixed,source=source,ro", "--cmdline", "blixard.note=data")...)
	c.awaitTick("web", 1)
	c.Must("vm", "backup", "web", file)
	c.Must("--timeout", "120s", "vm", "restore", file, "--name", "again")
	c.Await("again", 120*time.Second, "has three copies", func(v *logv1.VM, _ string) bool {
		return len(v.GetCopyNodes()) == 2 && v.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	})

	// The spec has named no number so far. So the volume keeps its three copies, and the added disk gets as many.
	c.Must("--timeout", "120s", "vm", "update", "again", "--copies", "2", "--disk", "name=late,size=8")
	c.Eventually(120*time.Second, "copies of the added disk without a restart", func() error {
		v, _ := c.VM("again")
		if len(v.GetVolumes()) != 2 || len(v.CopyNodes) != 2 || v.Status.Attempt != 1 {
			return fmt.Errorf("it has the volumes %v, copies on %v, and attempt %d", v.GetVolumes(), v.GetCopyNodes(), v.GetStatus().GetAttempt())
		}
		return nil
	})

	if r := startCluster(t, 1).Run("--timeout", "120s", "vm", "restore", file); r.code != 0 || !strings.Contains(r.err, "asks for 3 copies") {
		t.Errorf("on one machine: %v", r)
	}
}
