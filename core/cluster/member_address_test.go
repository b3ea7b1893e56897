package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestSetAddressRecordsMovesAndStarts(t *testing.T) {
	s := New()
	apply := func(cmd *logv1.Command) (events int) {
		s.Apply(s.Revision()+1, 1, cmd)
		for _, c := range s.Changes() {
			if _, ok := c.Record.(*logv1.Event); ok {
				events++
			}
		}
		return events
	}
	const (
		server = FirstID
		host   = 2
	)
	first := &logv1.AddNodeOp{Name: "server", Address: "a", Server: true, MaxClusterVersion: MaxClusterVersion}
	apply(&logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{ClusterId: "c", Generation: 1, Settings: record.DefaultSettings(), Node: first}}})
	alone := s.HasOnly(server)
	apply(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "host", Address: "h", Host: true, MaxClusterVersion: MaxClusterVersion}}})
	if !alone || s.HasOnly(server) || s.HasOnly(host) || New().HasOnly(server) {
		t.Error("HasOnly is wrong")
	}
	for _, c := range []struct {
		op      *logv1.SetAddressOp
		address string
		start   uint64
		events  int
	}{
		{&logv1.SetAddressOp{NodeId: server, Start: 7}, "a", 7, 0},
		{&logv1.SetAddressOp{NodeId: server, Address: "b", Start: 8}, "a", 7, 0},
		{&logv1.SetAddressOp{NodeId: server, Address: "b", Start: 8, PreviousStart: 7}, "b", 8, 1},
		{&logv1.SetAddressOp{NodeId: server, Address: "c"}, "c", 8, 1},
		{&logv1.SetAddressOp{NodeId: host, Address: "i", Start: 7}, "h", 0, 0},
		{&logv1.SetAddressOp{NodeId: host, Address: "h"}, "h", 0, 0},
		{&logv1.SetAddressOp{NodeId: host, Address: "c"}, "", 0, 1},
		{&logv1.SetAddressOp{NodeId: host, Address: "i"}, "i", 0, 1},
		{&logv1.SetAddressOp{NodeId: server, Address: "i", Start: 9, PreviousStart: 8}, "i", 9, 1},
		{&logv1.SetAddressOp{NodeId: 99, Address: "x"}, "", 0, 0},
	} {
		events := apply(&logv1.Command{Op: &logv1.Command_SetAddress{SetAddress: c.op}})
		if n := s.Node(c.op.NodeId); n.GetAddress() != c.address || n.GetStart() != c.start || events != c.events {
			t.Errorf("%v: %v, %d events", c.op, n, events)
		}
	}
	s.Apply(s.Revision()+RestoreGap, 2, &logv1.Command{Op: &logv1.Command_Restore{Restore: &logv1.RestoreOp{NodeId: server, Node: first}}})
	if n := s.Node(server); n.Start != 0 {
		t.Errorf("a restore erases the disks of servers, and the state keeps a start: %v", n)
	}
}
