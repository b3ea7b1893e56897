package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// writeProject writes a spec file with one document for each VM, and returns the command that shows its plan.
func (c *copyCluster) writeProject(vms ...string) string {
	common := ", image: {reference: app, size: 64MiB}, interfaces: [{network: none}]}\n"
	content := "{kind: project, name: shop}\n---\n{kind: volume, name: data, size: 16MiB}\n"
	for _, vm := range vms {
		content += "---\n{" + vm + common
	}

	file := filepath.Join(c.t.TempDir(), "shop.blixard.yaml")
	if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
		c.t.Fatal(err)
	}
	return "deploy --dry-run -f " + file
}

func TestDeployPlanRehearsesTheLossOfEachHost(t *testing.T) {
	c := newCopyCluster(t, 3)
	plan := c.writeProject("name: db, volumes: [{volume: data, mount_point: /data}]", "name: web, replicas: 2, depends_on: {db: healthy}")
	c.want(plan, "^db survives the loss of a host: it restarts elsewhere, because its data are on 2 hosts", "^web survives .* loses any files outside its volumes")
	c.want(plan+" --copies 1", "^db would not survive the loss of its host", "^db is tied to its host by disks with one copy: --copies 2",
		"^web survives .* but it needs db")

	crowded := c.writeProject("name: big, replicas: 3, memory: 3GiB")
	c.want(crowded, "would not survive the loss of its host: needs .* the largest suitable host", "!survives")

	c.want("node label n1 gpu=yes")
	pinned := c.writeProject("name: pinned, require: {gpu: 'yes'}")
	c.want(pinned, "^pinned would not survive the loss of its host", "^pinned is tied .* gpu=yes: .*'blixard node label HOST gpu=yes'")

	c.silence(2)
	c.want(plan, "^No service would survive the loss of its host: .* no quorum, .* n3", "!survives")
}

func TestEachForecastCountsTheOtherVMsOfTheHost(t *testing.T) {
	c := newCopyCluster(t, 3)
	create := func(name, flags string) { c.want(strings.Replace(c.createVM(flags), " db ", " "+name+" ", 1)) }

	// n1 runs first and second, and n2 has the copies of both, but room for only one of them.
	c.want("node cordon n1 n3")
	create("filler", "--memory 2200")
	c.want("node uncordon n1")
	create("first", "--memory 1200 --copies 2")
	create("second", "--memory 1200 --copies 2")
	c.want("cluster rehearse --lose n1", "would find no host: second")

	// On a busy machine, a call may end before the survey.
	const maxTries = 40
	for range maxTries {
		if strings.Contains(c.want("vm get second -o json"), "NoHostFits") {
			break
		}
		time.Sleep(250 * time.Millisecond)
	}
	c.want("vm get first", "first starts on n2")
	c.want("vm get second", "second does not start by itself")
	c.want("vm start second", "second does not start by itself")
	c.want("vm explain second", "other VMs would take the room", "!can take over")
	c.want("alert list", "VM second would not survive", "!VM first")
}

func TestDeployFailsWithoutTheCopiesThatItAsksFor(t *testing.T) {
	c := newCopyCluster(t, 3)
	file := filepath.Join(t.TempDir(), "shop.blixard.yaml")
	content := "{kind: project, name: shop}\n---\n{name: db, interfaces: [{network: none}], " +
		"boot: {kernel: 'sha256:" + c.AnnounceKernel().Digest + "', disks: [{name: root, size: 8MiB}]}}\n"
	if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
	deploy := "deploy -y -f " + file

	// The second deploy has nothing to change.
	c.want("node cordon n2 n3")
	for range 2 {
		c.match(c.run(failure.ExitPartial, &trigger{}, deploy+" --copies 2"), "db lacks a copy", "should have 2 copies, and has 1")
	}
	c.want(deploy)

	c.percent.Store(42)
	c.want("node uncordon n2")
	c.Lock()
	volume := c.State.VM("db").Volumes[0].Volume
	c.Apply(&logv1.Command{Op: &logv1.Command_RepairCopies{RepairCopies: &logv1.RepairCopiesOp{Volumes: []string{volume}}}})
	c.Unlock()
	c.wantProgress(deploy+" --copies 2", "42%")

	c.want("node cordon n2")
	c.match(c.run(failure.ExitPartial, &trigger{}, deploy+" --copies 2"), "n2 has its data, but could not run it")
}

func TestCreateFailsWithoutTheCopiesThatItAsksFor(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want("node cordon n2 n3")
	for _, command := range []string{c.createVM("--copies 2"), "volume create data --size 8 --node n1 --copies 2"} {
		c.match(c.run(failure.ExitPartial, &trigger{}, command), "lacks a copy")
	}
}
