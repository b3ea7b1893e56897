package cli

import (
	"os"
	"path/filepath"
	"testing"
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
	c.want(plan, "^db survives the loss of a host: its data have 2 copies", "^web survives .* with a new writable layer")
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
