package cluster

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The only voter cannot go, whoever else has been announced.
func TestTheOnlyVoterCannotGo(t *testing.T) {
	d := newDriver()
	d.index++
	d.Reconfigure(d.index, d.term, []uint64{FirstID}, nil)
	d.request(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Server: true, Level: 1}}})
	remove := func() *logv1.Response {
		return d.request(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n1"}}})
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

// A delete that frees what a lost host held changes the host, and who watches
// sees it.
func TestADeleteOnALostHostChangesTheHost(t *testing.T) {
	d := newDriver()
	d.request(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, Level: 1}}})
	host := d.NodeByName("n2").Id
	d.boot(host)
	d.request(createOp("a", 64, logv1.OnHostLoss_ON_HOST_LOSS_WAIT))
	d.fenceHost(host, false)
	d.fenceHost(host, true)
	if d.VM("a").GetPlacement() == nil {
		t.Fatal("it does not wait for its host")
	}
	d.request(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "a"}}})
	if n := d.Node(host); d.VM("a") != nil || n.Host.Instances != 0 || n.Revision != d.index {
		t.Errorf("entry %d left %v", d.index, n)
	}
}
