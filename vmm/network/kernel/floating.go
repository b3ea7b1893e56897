package kernel

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim/lease"
)

// keeper carries out the decisions of netplan.Holder. The keeper has its own timer, so that a slow change of the
// tables lets no address expire.
type keeper struct {
	ctx   context.Context
	log   *slog.Logger
	start sync.Once

	mu       sync.Mutex
	holder   *netplan.Holder
	conns    map[netip.Addr]*neighborConn
	failures map[netip.Addr]error // of the last action
}

func newKeeper(ctx context.Context, env router.Env) *keeper {
	return &keeper{
		ctx:      ctx,
		log:      env.Log,
		holder:   netplan.NewHolder(env.Node),
		conns:    map[netip.Addr]*neighborConn{},
		failures: map[netip.Addr]error{},
	}
}

// update passes a change of the table or the lease. The first call starts the timer.
func (k *keeper) update(s router.State) {
	k.step(func(now int64) []netplan.HolderAction {
		return k.holder.Update(now, s.Table.FloatingAddresses(), s.LeaseDeadline)
	})
	k.start.Do(func() { go k.run() })
}

func (k *keeper) run() {
	tick := time.Tick(time.Second)
	for k.ctx.Err() == nil {
		k.step(func(now int64) []netplan.HolderAction {
			held, err := links.FloatingAddresses()
			if err != nil { // another change has interrupted the list
				return nil
			}
			return k.holder.Tick(now, slices.Collect(maps.Keys(held)))
		})
		<-tick
	}
}

// step carries out one decision, and closes the sockets that are no longer needed.
func (k *keeper) step(decide func(now int64) []netplan.HolderAction) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ctx.Err() != nil {
		return
	}

	now := int64(lease.Now())
	for _, action := range decide(now) {
		err := k.do(action)
		k.failures[action.Address] = err
		if err != nil {
			k.holder.Fail(action)
		}
	}

	claimed := k.holder.Addresses()
	for address := range k.failures { // has each address that had an action, also after a success
		if !slices.Contains(claimed, address) {
			k.disconnect(address)
			delete(k.failures, address)
		}
	}
}

func (k *keeper) do(action netplan.HolderAction) error {
	address := action.Address
	if action.Verb == netplan.Release {
		k.log.Info("releasing a floating address", "address", address)
		return links.ReleaseFloating(address)
	}

	conn, err := k.connect(address)
	if err != nil {
		return err
	}
	switch action.Verb {
	case netplan.Renew:
		return links.RenewFloating(conn.Link.Index, address)
	case netplan.Announce: // follows a Renew, whose failure must stay in the report
		return errors.Join(k.failures[address], conn.Announce())
	default:
		return conn.Probe()
	}
}

// connect returns the socket for an address, on the link that has its subnet now.
func (k *keeper) connect(address netip.Addr) (*neighborConn, error) {
	link, err := links.LinkFor(address)
	if err != nil {
		return nil, err
	}
	if conn := k.conns[address]; conn != nil && conn.isOn(link) {
		return conn, nil
	}

	k.disconnect(address)
	conn, err := openNeighborConn(*link, address)
	if err != nil {
		return nil, err
	}
	k.conns[address] = conn
	go k.readAnswers(address, conn)
	return conn, nil
}

func (k *keeper) disconnect(a netip.Addr) {
	if conn := k.conns[a]; conn != nil {
		_ = conn.Close()
		delete(k.conns, a)
	}
}

// answerInterval limits the work that a flood of answers causes.
const answerInterval = 10 * time.Millisecond

// readAnswers passes the answers of other machines to the holder, until the socket is closed.
func (k *keeper) readAnswers(address netip.Addr, conn *neighborConn) {
	stopWatching := context.AfterFunc(k.ctx, func() { _ = conn.Close() })
	defer stopWatching()

	for {
		mac, err := conn.ReadAnswer()
		if err != nil {
			return
		}
		if !isOwnMAC(mac) {
			k.step(func(now int64) []netplan.HolderAction { return k.holder.Answer(now, address, mac.String()) })
		}
		time.Sleep(answerInterval)
	}
}

// isOwnMAC reports whether an interface of this machine has a MAC address. Linux answers ARP on all of them.
func isOwnMAC(mac net.HardwareAddr) bool {
	all, _ := net.Interfaces() // without the list, the host yields, and takes the address again later
	return slices.ContainsFunc(all, func(i net.Interface) bool { return bytes.Equal(i.HardwareAddr, mac) })
}

// report returns HostNetwork.floating, and the failures of the last actions.
func (k *keeper) report() (_ []*logv1.FloatingReport, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, a := range k.holder.Addresses() {
		if k.failures[a] != nil {
			err = errors.Join(err, fmt.Errorf("the floating address %s: %w", a, k.failures[a]))
		}
	}
	return k.holder.Reports(), err
}

// releaseAll removes all floating addresses, after the context has ended.
func (k *keeper) releaseAll() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	held, err := links.FloatingAddresses()
	for a := range held {
		err = errors.Join(err, links.ReleaseFloating(a))
	}
	return err
}
