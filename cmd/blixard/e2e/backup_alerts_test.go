package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/testtier"
)

// enableBackups enables backups to a new directory, and waits for the first ones. It returns the paths of the directory
// and of the recovery sheet.
func (c *Cluster) enableBackups() (directory, sheet string) {
	c.t.Helper()
	directory = backuptest.Directory(c.t).Location
	sheet = filepath.Join(c.t.TempDir(), "recovery-sheet.txt")
	c.Must("backup", "enable", directory, "--sheet", sheet)
	return directory, sheet
}

// backUp makes backups of projects, VMs or volumes, and waits for them. Without names, it makes all.
func (c *Cluster) backUp(names ...string) {
	c.t.Helper()
	c.Must(append([]string{"backup", "create"}, names...)...)
}

// webhook records the texts that a cluster sends.
type webhook struct {
	mutex sync.Mutex
	texts string
}

func (w *webhook) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	var message blixardv1.WebhookMessage
	body, _ := io.ReadAll(request.Body) // a part of the body is not valid
	if request.URL.Path != "/token" || protojson.Unmarshal(body, &message) != nil {
		response.WriteHeader(http.StatusBadRequest)
		return
	}

	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.texts += message.Text + "\n"
}

func (w *webhook) received() string {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.texts
}

func (w *webhook) await(c *Cluster, text string) {
	c.t.Helper()
	c.Eventually(20*time.Minute, "the webhook gets "+text, func() error {
		if got := w.received(); !strings.Contains(got, text) {
			return fmt.Errorf("it has got:\n%s", got)
		}
		return nil
	})
}

func (c *Cluster) startWebhook() *webhook {
	hook := &webhook{}
	server := httptest.NewServer(hook)
	c.t.Cleanup(server.Close)

	c.Fails(failure.ExitConflict, []string{"400 Bad Request"}, "alert", "webhook", server.URL+"/typo")
	c.Must("alert", "webhook", server.URL+"/token")
	hook.await(c, "This is a test.")
	return hook
}

func TestFailedBackupIsLoud(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	hook := c.startWebhook()
	c.Must(createCounter("db")...)
	c.Prints([]string{"Backups are off"}, "cluster", "status")

	directory, _ := c.enableBackups()
	c.Prints([]string{"Backups are on schedule"}, "cluster", "status")
	for _, node := range c.nodes {
		list, err := node.Client().API.Backup.ListBackups(t.Context(), &blixardv1.ListBackupsRequest{Name: "db"})
		if len(list.GetBackups()) != 1 {
			t.Errorf("%s lists %v: %v", node.Name, list, err)
		}
	}

	// The disk with the directory is no longer mounted.
	orPanic(0, os.Rename(directory, directory+".away"))
	c.Fails(failure.ExitError, []string{"can't back up db"}, "backup", "create", "db")
	c.Prints([]string{"Alert: the backup of the VM db has failed"}, "cluster", "status")
	hook.await(c, "BackupFailed: the backup of the VM db has failed")
	metrics := orPanic(c.Node(2).HTTP().Get("https://blixard/metrics"))
	defer metrics.Body.Close()
	if want := `blixard_backup_problem{subject="vm/db",type="BackupFailed"} 1`; !strings.Contains(string(orPanic(io.ReadAll(metrics.Body))), want) {
		t.Errorf("the metrics lack %s", want)
	}

	orPanic(0, os.Rename(directory+".away", directory))
	c.backUp()
	hook.await(c, "Resolved: BackupFailed of vm/db")
}

// The test waits as long as a user would, which is 15 minutes for the copy.
func TestWebhookReportsLostHost(t *testing.T) {
	c := startSlowCluster(t)
	hook := c.startWebhook()
	c.Must(pushGuest(c)("writer", "--copies", "3", "--disk", "name=own,size=8")...)
	c.Must("vm", "stop", "writer")
	c.Must(createCounter("db")...)

	lost := c.HostOf("db")
	lost.Lose()
	hook.await(c, "HostLost: "+lost.Name+" does not respond")
	hook.await(c, "VMDown: the VM db does not run")
	hook.await(c, "CopyMissing: the volume writer/own")

	// The next leader continues where this one has ended.
	leader := c.Leader()
	leader.Lose()
	hook.await(c, "NoQuorum")
	lost.Start().Await()
	hook.await(c, "Resolved: VMDown of vm/db")
	hook.await(c, "Resolved: NoQuorum")
	if got := hook.received(); strings.Count(got, "CopyMissing") != 1 || strings.Contains(got, "the VM writer") {
		t.Errorf("want one alert for the copy, and none for the stopped VM:\n%s", got)
	}
}

func TestEnableKeepsEarlierSheet(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.Fails(failure.ExitUsage, []string{"must begin with s3:"}, "backup", "enable", "rclone:remote:path")
	first, sheet := c.enableBackups()
	text := string(orPanic(os.ReadFile(sheet)))

	c.Must("backup", "enable", "--keep-daily", "0")
	c.Prints([]string{"It keeps 0 daily, 4 weekly", first}, "backup", "enable", "--schedule", "every 6h")

	orPanic(0, os.Rename(first, first+".away"))
	c.Fails(failure.ExitConflict, []string{"has disappeared"}, "backup", "enable", first, "--sheet", sheet)
	orPanic(0, os.Rename(first+".away", first))

	c.Must("backup", "enable", backuptest.Directory(t).Location, "--sheet", sheet)
	second := string(orPanic(os.ReadFile(strings.TrimSuffix(sheet, ".txt") + "-2.txt")))
	if string(orPanic(os.ReadFile(sheet))) != text || second != c.Must("backup", "sheet", "-") {
		t.Error("each repository must have its own sheet")
	}
	c.Fails(failure.ExitConflict, []string{"another password", "--password-file"}, "backup", "enable", first, "--sheet", sheet)
}

func TestBackupOfSeveralNamesPrintsOneTable(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.enableBackups()
	for _, name := range []string{"a", "b", "other"} {
		c.Must(createCounter(name)...)
	}

	c.expectOutput(`^KIND .*\nvm +a +saved .*\nvm +b +saved .*\ncluster +- +saved .*\n$`, "backup", "create", "a", "b")
}
