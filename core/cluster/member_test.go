package cluster

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A server that is still joining does not count.
func TestOnlyVoterCannotBeRemoved(t *testing.T) {
	d := newDriver()
	d.index++
	d.Reconfigure(d.index, d.term, []uint64{FirstID}, nil)
	d.sendRequest(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Server: true, Level: 1}}})
	remove := func() *logv1.Response {
		return d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n1"}}})
	}
	if r := remove(); r.Error == nil {
		t.Fatal("the only voter was removed")
	}
	d.index++
	d.Reconfigure(d.index, d.term, []uint64{FirstID, d.NodeByName("n2").Id}, nil)
	if r := remove(); r.Error != nil {
		t.Fatal(fmt.Sprint(r.Error))
	}
}

// Deleting a VM on a fenced host frees its resources, and advances the node's revision for watchers.
func TestDeleteOnFencedHostUpdatesNode(t *testing.T) {
	d := newDriver()
	d.sendRequest(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, Level: 1}}})
	host := d.NodeByName("n2").Id
	d.bootHost(host)
	d.sendRequest(createOp("a", 64, logv1.OnHostLoss_ON_HOST_LOSS_WAIT))
	d.fenceHost(host, false)
	d.fenceHost(host, true)
	if d.VM("a").GetPlacement() == nil {
		t.Fatal("it does not wait for its host")
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "a"}}})
	if n := d.Node(host); d.VM("a") != nil || n.Host.Instances != 0 || n.Revision != d.index {
		t.Errorf("entry %d left %v", d.index, n)
	}
}
