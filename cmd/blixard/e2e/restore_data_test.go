package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// The only server is lost. The host n2 has the images, and the data of a volume that had no host in the backup.
func TestRestoreOnNewMachineUsesWhatHostsHave(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	p := newPage(t)
	n1 := p.startCluster(2, "--role", "host")
	n2 := p.On("n2")
	n3 := p.On("n3")
	create := pushGuest(n1.Cluster)
	putFile(t, n1.home+"/unused", "only the server has this file")
	n1.Must("image", "push", "unused", "unused")
	n1.createOn("n2", create("old")...)
	n1.Must("volume", "create", "data", "--size", "8")
	n1.Must("token", "create", "script")
	n1.Must("cluster", "backup", "last.backup")
	web := create("web", "--volume", "data", "--cmdline", "blixard.note=data")
	n1.createOn("n2", web...)
	n1.awaitTick("web", 1)
	first := n1.uidOf("web")
	n1.PowerOff()
	n2.PowerOff()

	n1.CopyTo(n3, "last.backup")
	n3.Must("cluster", "restore", "-y", "last.backup")
	n3.Fails(0, []string{"script"}, "cluster", "review-access", "-y")
	n3.AwaitReady(1)
	n3.Must(append([]string{"--no-wait"}, web...)...)
	n3.AwaitOutput("accept-disks", "vm", "explain", "web")
	n2.Must("cluster", "rejoin", n3.address)
	n3.finishRestore()
	n3.AwaitRunning("web", "n2")
	n3.AwaitOutput(fmt.Sprintf("disk data of %d holds %q", 8<<20, "uid="+first+" attempt=1"), "logs", "web")
	n3.AwaitRunning("old", "n2")
	n3.Must("vm", "backup", "old", "old.backup")

	// The new server has the images, and a file that was lost can be pushed again.
	n2.PowerOff()
	n1.CopyTo(n3, "unused")
	n3.Must("image", "push", "unused", "unused")
	n3.Must(create("new", "--disk", "name=fixed,source=unused,ro")...)
	n3.AwaitRunning("new", "n3")
}

func (m *docMachine) uidOf(vm string) string {
	_, rest, _ := strings.Cut(m.Must("vm", "get", vm, "-o", "json"), `"uid": "`)
	uid, _, _ := strings.Cut(rest, `"`)
	return uid
}

func TestRestoredVMKeepsItsNames(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{Volumes: map[string]struct{}{"/var/mail/": {}}}))
	c := upForImages(t, 1)
	other := upForImages(t, 1)
	file := filepath.Join(t.TempDir(), "db.backup")
	c.Must("network", "create", "shop")
	c.Must("run", "-d", "--name", "db", "--network", "shop", "-v", "dbdata:/srv", image)
	c.Must("exec", "db", "sh", "-c", "echo content >/srv/file; sync")
	c.Must("vm", "backup", "db", file)
	c.Must("stop", "db")

	// The start of the file is enough for each refusal.
	start := string(orPanic(os.ReadFile(file))[:64<<10])
	refused := func(c *Cluster, code int, words string, flags ...string) {
		t.Helper()
		if r := c.RunInput(start, append([]string{"vm", "restore", "-"}, flags...)...); r.code != code || !strings.Contains(r.err, words) {
			t.Errorf("%v: want exit %d with %q, got %v", flags, code, words, r)
		}
	}
	refused(c, failure.ExitConflict, "--name")
	refused(other, failure.ExitConflict, "shop")
	other.Must("network", "create", "shop")
	refused(other, failure.ExitUsage, "a b", "--name", "a b")
	refused(other, failure.ExitNotFound, "nowhere", "--host", "nowhere")
	refused(other, failure.ExitUsage, "dbdata", "--volume", "typo=new")
	other.Must("volume", "create", "dbdata", "--size", "8")
	refused(other, failure.ExitConflict, "--volume dbdata=")
	other.Must("volume", "delete", "-y", "dbdata")

	other.Must("vm", "restore", file)
	other.expectOutput(`^content\n$`, "exec", "db", "cat", "/srv/file")
	other.expectOutput(`^db-image-volume-0\ndb-writable-layer\ndbdata\n$`, "volume", "list", "-o", "name")
	other.expectOutput(`^`+image+`\n$`, "ps", "--format", "{{.Image}}")
	other.expectOutput(`^ran\n$`, "run", "--rm", "--pull", "never", image, "echo", "ran")

	// A backup of the restored VM has the names, too. A copy beside the original gets its own volumes.
	other.Must("vm", "backup", "db", file)
	other.Must("stop", "db")
	other.Must("vm", "restore", file, "--name", "db2")
	other.Must("vm", "restore", file, "--name", "db3", "--volume", "dbdata=third")
	other.expectOutput(`(?s)db2-dbdata\ndb2-image-volume-0\ndb2-writable-layer\ndb3-image-volume-0\ndb3-writable-layer\ndbdata\nthird\n$`, "volume", "list", "-o", "name")
	other.expectOutput(`^(`+image+`\n){2}$`, "ps", "--format", "{{.Image}}")
}
