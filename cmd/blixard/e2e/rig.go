package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// rig is an overlay whose machines each have a disk, so that a test can cut their power.
type rig struct {
	*overlay
	disks map[*Node]loopDisk

	mu sync.Mutex // for writes of overlay.machines
}

// newRig returns hosts whose daemons have not started yet.
func newRig(t testing.TB, count int) *rig {
	r := &rig{disks: map[*Node]loopDisk{}}
	dir := t.TempDir()
	t.Cleanup(func() { // after the nodes have ended
		for _, disk := range r.disks {
			disk.Unmount()
		}
	})
	r.overlay = newOverlay(t, slices.Repeat([]string{"auto"}, count)...)
	for _, n := range r.nodes {
		n.DataDir = filepath.Join(dir, n.Name)
		r.disks[n] = newLoopDisk(t, n.DataDir, 64<<30)
		r.prepareBoot(n)
	}
	return r
}

// startWithAdmins starts the cluster, and makes root an admin on each machine.
func (r *rig) startWithAdmins(settings *logv1.Settings, images ...string) {
	t := r.t
	r.startForImages(settings, images...)
	t.Cleanup(r.explainFailure)
	for _, n := range r.nodes[1:] {
		orPanic(r.Node(1).Local().API.Access.SetUserRole(testContext(t), &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name, Role: blixardv1.Role_ROLE_ADMIN}))
	}
}

// explainFailure logs the state of the VM db after a failure, unless all machines are off.
func (r *rig) explainFailure() {
	if !r.t.Failed() || r.serverList() == "" {
		return
	}
	for _, command := range []string{"vm explain db", "volume list", "events", "logs -n 40 db"} {
		r.t.Logf("blixard %s: %v", command, r.Run(strings.Fields("--timeout 10s "+command)...))
	}
}

// prepareBoot gives the next daemon of a node a new boot id, and the same serial number of its mainboard as before.
func (r *rig) prepareBoot(n *Node) {
	const script = `[ -e "$0.serial" ] || cat /proc/sys/kernel/random/uuid >"$0.serial"
		mount --bind "$0.boot" /proc/sys/kernel/random/boot_id
		mount -t tmpfs none /sys/class; install -D "$0.serial" /sys/class/dmi/id/product_uuid
		exec "$@"`
	n.must(os.WriteFile(n.LogFile+".boot", orPanic(os.ReadFile("/proc/sys/kernel/random/uuid")), 0o644))
	n.Wrapper = append(enterNamespace(r.machines[n]), "unshare", "--mount", "sh", "-ec", script, n.LogFile)
}

// replaceNetwork prepares the next boot of a node, in a network namespace that has none of the old routes and rules.
func (r *rig) replaceNetwork(n *Node) {
	r.t.Helper()
	r.lan.Run("ip link delete port%d", r.indexOf(n))
	machine := r.lan.Add(r.indexOf(n))

	r.mu.Lock()
	defer r.mu.Unlock()
	r.machines[n] = machine
	r.prepareBoot(n)
}
