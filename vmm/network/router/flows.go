package router

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// A guest's own host translates its connections to services, and those of its outside clients. So a live move takes
// the translations along. The source exports them while the guest is paused. Both routers change nothing until their
// tables have the guest on the target, because the move may still fail.

// Flow is the translation of a TCP connection from a guest to a service, or from outside to a published port.
type Flow struct {
	// The client sends from Client to Service, and the replica receives from Source at Replica.
	Client, Service, Source, Replica netip.AddrPort
	// Detour is set for an outside client, in mode ROOT. It is a port at the tunnel address of the host to which the client
	// has connected, and replaces the client's address between that host and the guest's.
	Detour netip.AddrPort
	// State and Seconds are conntrack's state and timeout, in mode ROOT.
	State   uint8
	Seconds uint32
}

// Translator is a Backend that leads guests to services.
type Translator interface {
	// Flows returns the open connections of all guests.
	Flows(*netplan.Table) ([]Flow, error)
	// ReplaceFlows forgets some flows, and adds others.
	ReplaceFlows(old, added []Flow) error
}

// Move has the flows of a VM.
type Move struct {
	UID   string
	Flows []Flow
}

const (
	maxMoveBytes = 16 << 20
	// maxMovedFlows keeps another host from filling the table of connections.
	maxMovedFlows = 32768
	// moveTimeout limits how long the transfer of the flows keeps a guest paused.
	moveTimeout = 3 * time.Second
)

// Stream is a connection between the two hosts of a move.
type Stream = io.ReadWriteCloser

// SendFlows passes the flows of a paused guest to ReceiveFlows on another host. open is called only if there are any.
func (c *Client) SendFlows(ctx context.Context, uid string, open func(context.Context) (Stream, error)) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()

	flows, err := c.callForFlows(ctx, "ExportFlows", Move{UID: uid})
	if len(flows) == 0 {
		return err
	}

	to, err := open(ctx)
	if err != nil {
		return fmt.Errorf("connect to the target host: %w", err)
	}
	context.AfterFunc(ctx, func() { _ = to.Close() })

	if err := json.NewEncoder(to).Encode(flows); err != nil {
		return fmt.Errorf("send the flows: %w", err)
	}
	confirmation := make([]byte, 1)
	if _, err := io.ReadFull(to, confirmation); err != nil {
		return fmt.Errorf("wait until the target has stored the flows: %w", err)
	}
	return nil
}

// ReceiveFlows stores the flows of a VM that is about to arrive, and closes the stream.
func (c *Client) ReceiveFlows(ctx context.Context, uid string, from Stream) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = from.Close() })

	move := Move{UID: uid}
	if err := json.NewDecoder(io.LimitReader(from, maxMoveBytes)).Decode(&move.Flows); err != nil {
		return fmt.Errorf("receive the flows: %w", err)
	}
	if _, err := c.callForFlows(ctx, "ImportFlows", move); err != nil {
		return err
	}

	if _, err := from.Write([]byte{1}); err != nil {
		return fmt.Errorf("confirm the flows: %w", err)
	}
	return nil
}

// callForFlows calls ExportFlows or ImportFlows. Without a router, or without services and published ports, there are no flows.
func (c *Client) callForFlows(ctx context.Context, method string, move Move) ([]Flow, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	plan := &c.state.Table.Plan
	if c.router == nil || plan.Services.Len()+plan.Forwards.Len() == 0 {
		return nil, nil
	}
	if err := c.router.call(ctx, method, move); err != nil {
		return nil, fmt.Errorf("call %s of the router: %w", method, err)
	}
	return c.router.status.Flows, nil
}

// ExportFlows returns the flows of a VM, and remembers to delete them when the VM has left.
func (s service) ExportFlows(move Move, status *Status) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	*status = *s.status.Load()
	translator, ok := s.backend.(Translator)
	if !ok {
		return errors.New("the router is ending")
	}

	all, err := translator.Flows(s.state.Table)
	status.Flows = flowsOf(s.state.Table, move.UID, all)
	s.moves[move.UID] = status.Flows
	return err
}

// ImportFlows remembers to add flows when their VM has arrived.
func (s service) ImportFlows(move Move, status *Status) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	*status = *s.status.Load()
	s.moves[move.UID] = flowsOf(s.state.Table, move.UID, move.Flows)
	return nil
}

// flowsOf keeps the flows that a VM can have opened or accepted. Another host could send any.
func flowsOf(t *netplan.Table, uid string, all []Flow) []Flow {
	kept := slices.DeleteFunc(all, func(f Flow) bool {
		if f.Detour.IsValid() {
			return !canHaveAccepted(t, uid, f)
		}
		return !canHaveOpened(t, uid, f)
	})
	return kept[:min(len(kept), maxMovedFlows)]
}

// canHaveAccepted checks the flow of an outside client. The VM's previous host can invent the client, as it could while it
// had the VM. But it must not pose as a VM, or touch the connections of another one.
func canHaveAccepted(t *netplan.Table, uid string, f Flow) bool {
	guest, _ := t.NICAt(f.Replica.Addr())
	if self, _ := t.Self(); !self.Root || guest.VM.GetUid() != uid {
		return false
	}

	if !guest.Publishes(netplan.TCP, f.Replica) {
		return false
	}

	client := f.Source.Addr()
	isOneFamily := client.BitLen() == f.Replica.Addr().BitLen() && client.BitLen() == f.Detour.Addr().BitLen()
	isOutside := client == f.Client.Addr() && client.IsGlobalUnicast() && !t.IsRouted(client)
	return isOneFamily && isOutside && t.IsTunnelAddress(f.Detour.Addr())
}

func canHaveOpened(t *netplan.Table, uid string, f Flow) bool {
	client, _ := t.NICAt(f.Client.Addr())
	if client.VM.GetUid() != uid {
		return false
	}

	service, found := t.ServiceAt(f.Service.Addr())
	if !found || client.Interface.GetNetwork() != service.Network {
		return false
	}
	if f.Client.Addr().Is4() != service.Address.Is4() {
		return false
	}
	if t.ReplicaAt(f.Replica.Addr()).Service != service.Address {
		return false
	}

	// The source is translated only for a replica that reaches itself. Any other source would be forged.
	reachesItself := f.Source.Addr() == service.Address && f.Replica.Addr() == f.Client.Addr()
	return f.Source.Addr() == f.Client.Addr() || reachesItself
}

// finishMoves replaces the flows of the guests that have left or arrived. The backend must not have routed them yet.
func (s *server) finishMoves() error {
	translator, ok := s.backend.(Translator)
	if !ok || len(s.moves) == 0 {
		return nil
	}

	// Each move finishes once, although a VM has an entry in Guests for each interface.
	var old, added []Flow
	for guest := range s.state.Table.Plan.Guests.Added() {
		added = append(added, s.moves[guest.UID]...)
		s.moves[guest.UID] = nil
	}
	for guest := range s.state.Table.Plan.Guests.Removed() {
		old = append(old, s.moves[guest.UID]...)
		s.moves[guest.UID] = nil
	}
	s.moves = s.pendingMoves()

	if len(old) == 0 && len(added) == 0 {
		return nil
	}
	return translator.ReplaceFlows(old, added)
}

// pendingMoves returns the moves that can still finish: those whose VM is attached to this host, or is one of its guests.
func (s *server) pendingMoves() map[string][]Flow {
	pending := map[string][]Flow{}
	keep := func(uid string) {
		if flows := s.moves[uid]; len(flows) > 0 {
			pending[uid] = flows
		}
	}

	for _, attachment := range s.state.Attachments {
		keep(attachment.UID)
	}
	for guest := range s.state.Table.Plan.Guests.All() { // the source's hypervisor may end before its table changes
		keep(guest.UID)
	}
	return pending
}
