package router

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

func TestPeersWithoutRootNeedARouterOnlyForVMs(t *testing.T) {
	const rootless = logv1.NetworkMode_NETWORK_MODE_ROOTLESS
	network := &logv1.ClusterNetwork{Name: "default", Spec: &logv1.NetworkSpec{Cidr: "10.210.0.0/16", Gateway: "10.210.0.1", Cidr6: "fd00::/64"}}
	peer := &logv1.Peer{NodeId: 2, Mode: rootless, PublicKey: bytes.Repeat([]byte{2}, 32), TunnelAddress: "10.210.255.2", TunnelAddress6: "fd00::ff02"}
	vm := &logv1.EndpointInterface{Network: "default", Mac: "02:00:00:00:00:01", Address: "10.210.0.2", Address6: "fd00::2"}
	for node, want := range map[uint64]bool{0: false, 1: true, 2: true} {
		c := &Client{state: State{Table: netplan.NewTable(1)}}
		c.cfg.Mode = rootless
		c.state.Table.Apply(&logv1.NetworkTable{
			Full: true, Networks: []*logv1.ClusterNetwork{network}, Peers: []*logv1.Peer{peer},
			Endpoints: []*logv1.Endpoint{{Uid: "1-1", Name: "web", NodeId: node, Interfaces: []*logv1.EndpointInterface{vm}}},
		})
		c.state.Table.Plan.Settle()
		if c.allHostsRoute() != want {
			t.Errorf("with a VM on node %d, allHostsRoute is not %t", node, want)
		}
	}
}

func TestTableIsSavedAgainAfterFailure(t *testing.T) {
	c := &Client{state: State{Table: netplan.NewTable(1)}}
	c.cfg.Dir = filepath.Join(t.TempDir(), "missing")
	c.cfg.Log = slog.New(slog.DiscardHandler)
	c.Apply(&logv1.NetworkTable{Full: true, Revision: 1})
	c.applyInbox()
	c.saveTable()

	if err := os.Mkdir(c.cfg.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	c.saveTable()
	if _, err := os.Stat(filepath.Join(c.cfg.Dir, tableFile)); err != nil {
		t.Errorf("the table was not saved: %v", err)
	}
}
