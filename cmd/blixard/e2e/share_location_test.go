package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestVMWithoutItsDatasetWaitsUntilItIsMountedOrAccepted(t *testing.T) {
	t.Parallel()
	disk := t.TempDir() + "/disk"
	testtier.MountSmall(t, "ext4", disk)

	// As under systemd, the daemon has its own mount namespace, which receives the mounts of the machine.
	temporary := filepath.Dir(filepath.Dir(disk))
	orPanic(0, unix.Mount(temporary, temporary, "", unix.MS_BIND|unix.MS_REC, ""))
	t.Cleanup(func() { orPanic(0, unix.Unmount(temporary, unix.MNT_DETACH)) })
	orPanic(0, unix.Mount("", temporary, "", unix.MS_SHARED, ""))

	c := startMicrovmHosts(t, 1)
	tank := c.root + "/microvms/tank"
	orPanic(0, os.MkdirAll(tank+"/db", 0o755))
	unmount := testtier.Bind(t, disk, tank)
	c.put("microvms/tank/db/mail", "old mail")
	create := []string{"vm", "create", "db", "--flake", c.flakeWithShare("microvms/tank/db") + "#db", "--restart", "no"}
	c.Must(create...)
	c.Must("backup", "enable", backuptest.Directory(t).Location)

	t.Log("without the dataset, the VM waits, and its backup lacks the share")
	c.Must("vm", "stop", "db")
	unmount()
	refusal := []string{"no longer leads to the same files", "blixard vm accept-share db " + tank + "/db"}
	c.Fails(failure.ExitError, refusal, "vm", "start", "db")
	if r := c.Run("backup", "create", "db"); r.code == 0 || !strings.Contains(r.out+r.err, "no longer leads to the same files") {
		t.Errorf("the backup does not report the share: %v", r)
	}

	t.Log("the VM starts by itself, whatever its restart policy is")
	unmount = testtier.Bind(t, disk, tank)
	c.Eventually(time.Minute, "the VM runs", func() error {
		if vm, _ := c.VM("db"); vm.Status.Phase != logv1.Phase_PHASE_RUNNING {
			return fmt.Errorf("the status is %v", vm.Status)
		}
		return nil
	})

	t.Log("a new VM with the same name waits too, until a user accepts the change")
	c.Must("vm", "delete", "db")
	unmount()
	c.Fails(failure.ExitError, refusal, create...)
	c.Fails(failure.ExitConflict, []string{"name one of its paths", tank + "/db"}, "vm", "accept-share", "db", tank)
	c.Must("vm", "accept-share", "db", tank+"/db")
	if vm, _ := c.VM("db"); vm.Status.Phase != logv1.Phase_PHASE_RUNNING {
		t.Errorf("after the acceptance, the status is %v", vm.Status)
	}
}
