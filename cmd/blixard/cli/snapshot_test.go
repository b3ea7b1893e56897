package cli

import (
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestRevertFailsIfItsVMStartsWithoutTheSnapshot(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.want(c.createVM(""))
	c.want("snapshot create db first --no-wait")
	report := func(fill func(op *logv1.HostReportOp, snapshot string)) {
		c.Lock()
		defer c.Unlock()
		node := c.State.Node(c.nodes[0].ID)
		op := &logv1.HostReportOp{NodeId: node.Id, BootId: node.Host.BootId, Epoch: node.Host.Epoch}
		fill(op, c.State.Snapshot("first").Uid)
		c.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}

	report(func(op *logv1.HostReportOp, snapshot string) {
		observed := c.ObserveRunning(c.State.VM("db"))
		observed.Snapshots = []*logv1.SnapshotResult{{Uid: snapshot, Image: &logv1.SnapshotImage{SizeBytes: 1}}}
		op.Observations = append(op.Observations, observed)
	})
	loseFiles := func() {
		report(func(op *logv1.HostReportOp, snapshot string) {
			op.SnapshotsKept = c.State.Revision()
			op.SnapshotsMissing = []string{snapshot}
		})
	}

	out := c.run(failure.ExitError, &trigger{text: "snapshot restore db", do: loseFiles}, "snapshot restore first")
	c.match(out, "db was not reverted", "has lost its files")
}
