package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

// sharingCluster is a cluster whose hosts each have their own directories state and secrets, and declare the second as shared.
type sharingCluster struct {
	*nixCluster
	state, secrets string
}

func startSharingCluster(t *testing.T, nodes int) *sharingCluster {
	nix := newNixCluster(t)
	c := &sharingCluster{nixCluster: nix, state: nix.ownDir + "/state", secrets: nix.ownDir + "/secrets"}
	nix.startHosts(t, nodes, restartLease, withFlags("--allow-path", nix.ownDir, "--shared-path", c.secrets))
	return c
}

func (c *sharingCluster) putSecrets(node *Node) {
	putFile(c.t, filepath.Join(c.machine(node).path(c.secrets), "token"), "decrypted")
}

func shareLine(source, mountPoint string, isReadOnly bool) string {
	return fmt.Sprintf("{ tag = %q; source = %q; mountPoint = %q; readOnly = %t; }", filepath.Base(source), source, mountPoint, isReadOnly)
}

func TestPlanNamesWhatTiesEachVMToItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startSharingCluster(t, 3)
	media := c.ownDir + "/media"
	flake := c.projectFlake(
		guestLine("db", "", "shares = [ "+shareLine(c.state, "/var", false)+" ];")+
			guestLine("player", "", "shares = [ "+shareLine(media, "/media", true)+" ];")+
			guestLine("mail", "", writableVolume),
		sleepingLines...)
	deploy := []string{"deploy", "-y", "--no-boot-check", flake}

	// db has its data in a share, so the deploy can't give them copies.
	c.Fails(failure.ExitUsage, []string{c.state, "blixard vm unshare db", "--skip db"}, append(deploy, "--copies", "2")...)
	c.mustPrint([]string{
		"db is tied to its host by the share " + c.state + ": after the deploy, 'blixard vm unshare db'",
		"player is tied to its host by the read-only path " + media, "--shared-path " + media,
		"mail is tied to its host by disks with one copy: --only mail --copies 2",
	}, deploy...)

	// The plan for unchanged VMs, the explanation and the rehearsal agree.
	var plan blixardv1.DeployPlan
	orPanic(0, protojson.Unmarshal([]byte(c.Must("deploy", flake, "--dry-run", "-o", "json")), &plan))
	i := slices.IndexFunc(plan.Items, func(item *blixardv1.DeployItem) bool { return item.Name == "db" })
	if ties := plan.Items[i].Ties; len(ties) == 0 || ties[0].Subject != c.state || !strings.HasPrefix(ties[0].Advice, "'blixard vm unshare db'") {
		t.Errorf("the plan has the ties %v", ties)
	}
	c.mustPrint([]string{"the share " + c.state, "blixard vm unshare db"}, "vm", "explain", "db")
	c.mustPrint([]string{"the share " + c.state}, "cluster", "rehearse", "--lose", c.HostOf("db").Name)

	c.Fails(failure.ExitUsage, []string{c.state}, "vm", "update", "db", "--copies", "2")
	c.Must("deploy", "--dry-run", flake, "--only", "mail", "--copies", "2")
}

func TestCopiesBesideSharedPathsSurviveTheirHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if os.Geteuid() != 0 || !fileExists(fusedisk.Device) {
		t.Skip("the test needs root and FUSE")
	}
	t.Parallel()
	c := startSharingCluster(t, 3)
	for n := 1; n <= 3; n++ {
		c.putSecrets(c.Node(n))
	}
	flake := c.projectFlake(guestLine("db", "", writableVolume+"shares = [ "+shareLine(c.secrets, "/run/secrets", true)+" ];"), sleepingLines...)
	c.mustPrint([]string{"db survives the loss of a host"}, "--timeout", "300s", "deploy", "-y", "--no-boot-check", flake, "--copies", "3")

	// Neither remaining host has its secrets, and neither creates the directory.
	lost := c.HostOf("db")
	var others []*Node
	for n := 1; n <= 3; n++ {
		if node := c.Node(n); node != lost {
			others = append(others, node)
			orPanic(0, os.RemoveAll(c.machine(node).path(c.secrets)))
		}
	}
	c.AwaitOutput("could not run it now", "vm", "explain", "db")
	c.mustPrint([]string{"may not have mounted " + c.secrets}, "cluster", "rehearse", "--lose", lost.Name)
	lost.Lose()
	c.AwaitOutput("Unreachable", "node", "list")
	c.AwaitOutput("may not have mounted", "vm", "explain", "db")
	for _, node := range others {
		if fileExists(c.machine(node).path(c.secrets)) {
			t.Errorf("%s has created the share", node.Name)
		}
		c.putSecrets(node)
	}
	c.Await("db", time.Minute, "fails over", func(v *logv1.VM, _ string) bool {
		return v.Placement.GetNode() != lost.Name && v.Status.GetPhase() == logv1.Phase_PHASE_RUNNING
	})
}

func TestRestoredVMReturnsToItsShare(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startSharingCluster(t, 2)
	c.Must("node", "cordon", "n1")
	flake := c.projectFlake(guestLine("db", "", writableVolume+"shares = [ "+shareLine(c.state, "/var", false)+" ];"), sleepingLines...)
	c.Must("vm", "create", "db", "--flake", flake)
	c.Must("node", "uncordon", "n1")
	c.Must("vm", "stop", "db") // a runner without a guest can't be paused for its backup

	share := c.machine(c.Node(2)).path(c.state)
	putFile(t, share+"/mail", "monday")
	c.enableBackups()
	c.Must("vm", "delete", "-y", "db")

	// The host of the share has lost it meanwhile. No present VM shares the path, so nothing creates it again.
	orPanic(0, os.RemoveAll(share))
	c.Fails(failure.ExitPartial, []string{"the share " + c.state + " is not restored", "restore again"}, "backup", "restore", "db")
	c.Fails(failure.ExitError, []string{"has used it before"}, "vm", "start", "db")
	if host := c.HostOf("db"); host != c.Node(2) || fileExists(share) {
		t.Fatalf("the VM is on %s, or has an empty share", host.Name)
	}

	c.Must("backup", "restore", "db")
	if mail := string(orPanic(os.ReadFile(share + "/mail"))); mail != "monday" {
		t.Errorf("the share has %q", mail)
	}
	c.Must("vm", "restart", "db")
}

func TestImageOfTheHostMakesBackupsIncomplete(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.putState()
	flake, data := c.flakeWithState("one")
	c.Must("deploy", "-y", flake)
	c.Must("vm", "stop", "db")

	target := backuptest.Directory(t).Location
	c.Fails(failure.ExitPartial, []string{"it lacks " + data + "/raw.img"}, "backup", "enable", target, "--sheet", t.TempDir()+"/sheet")
	c.Must("vm", "update", "db", "--backup-exclude", data+"/raw.img")
	c.Must("backup", "create")

	// The hypervisor serves this share, with 9p.
	c.put("microvms/data/var/mail", "new mail")
	c.Must("backup", "restore", "db")
	if mail := string(orPanic(os.ReadFile(data + "/var/mail"))); mail != "old mail" {
		t.Errorf("the share has %q", mail)
	}
}

func TestEachStartChecksTheServiceOfItsConfiguration(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 2)
	flake := c.projectFlake(guestLine("my_db", "", ""), sleepingLines...)
	c.Must("vm", "create", "copy", "--flake", flake+"#my_db", "--on-host-loss", "replace")

	// The original is enabled on the target of a move. The VM must not start there, nor hide the conflict on another host.
	target := c.Node(1)
	if c.HostOf("copy") == target {
		target = c.Node(2)
	}
	c.put(target.Name+"/microvm@my_db.service", "ActiveState=inactive\nWantedBy=microvms.target\n")
	c.Run("--timeout", "30s", "vm", "migrate", "copy", "--offline", "--to", target.Name)
	c.AwaitOutput("microvm@my_db.service is enabled", "vm", "get", "copy")

	c.put(target.Name+"/microvm@my_db.service", "ActiveState=inactive\n")
	c.Must("vm", "restart", "copy")
}
