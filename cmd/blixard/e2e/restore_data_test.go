package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/vmm/testtier"
)

// The only server is lost. The host n2 has the images, and the data of a volume that had no host in the backup.
func TestRestoreOnNewMachineUsesWhatHostsHave(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2, "--role", "host")
	n2 := bed.On("n2")
	n3 := bed.On("n3")
	create := pushGuest(n1.Cluster)
	putFile(t, n1.home+"/unused", "only the server has this file")
	n1.Must("image", "upload", "unused", "unused")
	n1.createOn("n2", create("old")...)
	n1.Must("volume", "create", "data", "--size", "8")
	n1.Must("token", "create", "script")
	n1.Must("cluster", "save-state", "last.backup")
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
	n3.AwaitOutput(fmt.Sprintf("disk data of %d holds %q", 8<<20, "uid="+first+" attempt=1"), "logs", "--no-saved", "web")
	n3.AwaitRunning("old", "n2")
	n3.enableBackups() // which requires the images

	// The new server has the images, and a file that was lost can be pushed again.
	n2.PowerOff()
	n1.CopyTo(n3, "unused")
	n3.Must("image", "upload", "unused", "unused")
	n3.Must(create("new", "--disk", "name=fixed,source=unused,ro")...)
	n3.AwaitRunning("new", "n3")
}

func (m *testbedMachine) uidOf(vm string) string {
	_, rest, _ := strings.Cut(m.Must("vm", "get", vm, "-o", "json"), `"uid": "`)
	uid, _, _ := strings.Cut(rest, `"`)
	return uid
}

func TestVMIsRestoredInAnotherCluster(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{Volumes: map[string]struct{}{"/var/mail/": {}}}))
	c := upForImages(t, 1)
	c.Must("network", "create", "shop")
	c.Must("run", "-d", "--name", "db", "--restart", "always", "--network", "shop", "-v", "dbdata:/srv", image)
	c.Must("exec", "db", "sh", "-c", "echo content >/srv/file")
	_, sheet := c.enableBackups()
	c.Must("stop", "db")

	other := upForImages(t, 1)
	other.restoreFrom(c, sheet, "db")
	other.expectOutput(`^content\n$`, "exec", "db", "cat", "/srv/file")
	want := c.Must("volume", "list", "-o", "name")
	if got := other.Must("volume", "list", "-o", "name"); got != want {
		t.Errorf("the volumes are %q, want %q", got, want)
	}
	other.expectOutput(`^`+image+`\n$`, "ps", "--format", "{{.Image}}")
	other.expectOutput(`^ran\n$`, "run", "--rm", "--pull", "never", image, "echo", "ran")

	c.backUp()
	c.awaitResult(failure.ExitPartial, "has written to the repository", "backup", "status")
}

// restoreFrom uses the repository of another cluster, and restores the only backup of a VM there.
func (c *Cluster) restoreFrom(origin *Cluster, sheetPath, vm string) {
	c.t.Helper()
	access := orPanic(sheet.Parse(orPanic(os.ReadFile(sheetPath))))
	password := filepath.Join(c.t.TempDir(), "password")
	putFile(c.t, password, access.Credentials.Password)
	c.Must("backup", "enable", access.Target, "--password-file", password, "--sheet", sheetPath)

	id := strings.TrimSpace(origin.Must("backup", "list", vm, "-o", "name"))
	c.Must("backup", "restore", "-y", vm, "--at", id)
}
