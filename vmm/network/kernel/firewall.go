package kernel

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

var table = &nftables.Table{Family: nftables.TableFamilyINet, Name: "blixard"}

const (
	// socketBuffer limits one transaction, and the notifications about it. The kernel allocates only what is used.
	socketBuffer = 256 << 20
	// elementsPerMessage keeps a list of elements below the 64 KiB of a netlink attribute.
	elementsPerMessage = 500
	// repairPause limits the work that a program causes which keeps changing the rules.
	repairPause = 100 * time.Millisecond
)

// firewall keeps the table equal to a policy and the contents of its sets. Each change is one transaction.
type firewall struct {
	log     *slog.Logger
	events  *netlink.Conn
	ownPort atomic.Uint32 // marks the notifications about our own changes

	damaged        atomic.Bool // another program has changed the table
	foreignChanged atomic.Bool // or any other table
	wake           chan struct{}

	foreignVersion atomic.Uint64 // rises after each change of the other tables
	wasCreated     atomic.Bool   // the table is new, so packets may have passed without it

	handoverRetry retry // of the tables of queueHandovers
	foreignRetry  retry // of openForeignChains

	mu                sync.Mutex
	conn              *nftables.Conn // stays open, because closing waits for the kernel's clean-up; nil after an error
	wanted, committed tableState
	closed            bool
}

type tableState struct {
	policy   *policy // nil: there is no table
	contents contents
}

func openFirewall(log *slog.Logger) (*firewall, error) {
	const nftablesGroup = 1 << (unix.NFNLGRP_NFTABLES - 1)
	events, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{Groups: nftablesGroup})
	if err != nil {
		return nil, fmt.Errorf("watch nftables: %w", err)
	}
	if err := events.SetReadBuffer(socketBuffer); err != nil {
		return nil, fmt.Errorf("watch nftables: %w", errors.Join(err, events.Close()))
	}

	f := &firewall{
		log:    log,
		events: events,
		wake:   make(chan struct{}, 1),
		wanted: tableState{contents: contents{}},
	}
	f.foreignChanged.Store(true) // so that the first commit looks at the other tables
	go f.watch()
	go f.repair()
	return f, nil
}

// repair commits again each time that watch has noticed a change.
func (f *firewall) repair() {
	for range f.wake {
		_ = f.commit() // the next Check tries again, and reports the error
		time.Sleep(repairPause)
	}
}

func mentionsTable(m netlink.Message) bool { return bytes.Contains(m.Data, []byte(table.Name+"\x00")) }

// watch notices the changes of other programs.
func (f *firewall) watch() {
	defer close(f.wake)
	for {
		messages, err := f.events.Receive()
		lost := errors.Is(err, unix.ENOBUFS) // the kernel has dropped notifications, so anything may have changed
		if err != nil && !lost {
			return
		}

		isOwn := func(m netlink.Message) bool { return m.Header.PID == f.ownPort.Load() }
		messages = slices.DeleteFunc(messages, isOwn)
		if !lost && len(messages) == 0 {
			continue
		}

		f.foreignChanged.Store(true)
		if lost || slices.ContainsFunc(messages, mentionsTable) {
			f.damaged.Store(true)
		}
		select {
		case f.wake <- struct{}{}:
		default:
		}
	}
}

// set replaces the policy and the contents of some sets, and commits what differs.
func (f *firewall) set(p policy, changed contents) error {
	f.mu.Lock()
	f.wanted = tableState{policy: &p, contents: maps.Clone(f.wanted.contents)}
	maps.Copy(f.wanted.contents, changed)
	f.mu.Unlock()
	return f.commit()
}

// contents returns the wanted elements of all sets.
func (f *firewall) contents() contents {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.wanted.contents
}

// commit makes the kernel's tables equal to f.wanted. Only a failure of Blixard's main table is an error.
func (f *firewall) commit() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed || f.wanted.policy == nil {
		return nil
	}

	if f.damaged.Swap(false) {
		f.log.Info("another program has changed the nftables table; creating it again")
		f.committed = tableState{}
	}

	f.commitHandovers()

	err := f.transact(func(c *nftables.Conn) error { return queueChanges(c, f.committed, f.wanted) })
	if err != nil {
		f.committed = tableState{} // the next commit creates the whole table
		return fmt.Errorf("write the nftables table: %w", err)
	}
	if f.committed.policy == nil {
		f.wasCreated.Store(true)
	}
	f.committed = f.wanted

	if f.foreignChanged.Swap(false) || f.foreignRetry.isDue() {
		err := f.transact(openForeignChains)
		f.foreignVersion.Add(1)
		if f.foreignRetry.record(err) {
			f.log.Warn("failed to add Blixard's interfaces to another firewall; trying again", "error", err)
		}
	}
	return nil
}

// commitHandovers writes the tables of the handovers, if they have changed or a retry is due. The caller holds mu.
func (f *firewall) commitHandovers() {
	handovers := f.wanted.policy.handovers
	changed := f.committed.policy == nil || !slices.Equal(handovers, f.committed.policy.handovers)
	if !changed && !f.handoverRetry.isDue() {
		return
	}

	err := f.transact(func(c *nftables.Conn) error {
		queueHandovers(c, handovers)
		return nil
	})
	if f.handoverRetry.record(err) {
		f.log.Warn("failed to keep the connections of a floating address open; trying again", "error", err)
	}
}

// transact sends the commands that queue adds as one transaction.
func (f *firewall) transact(queue func(*nftables.Conn) error) (err error) {
	if f.conn == nil {
		f.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(f.prepareSocket))
		if err != nil {
			return err
		}
	}

	if err := queue(f.conn); err != nil {
		f.discardConn()
		return err
	}
	if err := f.conn.Flush(); err != nil {
		f.discardConn()
		return err
	}
	return nil
}

// discardConn closes the connection after a failure, because commands or answers may be left in it.
func (f *firewall) discardConn() {
	_ = f.conn.CloseLasting()
	f.conn = nil
}

// prepareSocket enlarges the buffers of a new connection, and stores its port in f.ownPort.
func (f *firewall) prepareSocket(c *netlink.Conn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}

	storePort := func(fd uintptr) {
		if own, err := unix.Getsockname(int(fd)); err == nil {
			f.ownPort.Store(own.(*unix.SockaddrNetlink).Pid)
		}
	}
	return errors.Join(c.SetReadBuffer(socketBuffer), c.SetWriteBuffer(socketBuffer), raw.Control(storePort))
}

// queueChanges adds the commands that lead from one state of the table to another.
func queueChanges(c *nftables.Conn, old, wanted tableState) error {
	isNewTable := old.policy == nil
	if isNewTable {
		queueDeletion(c)
		c.AddTable(table)
		for _, s := range allSets {
			if err := c.AddSet(s.declaration(table), nil); err != nil {
				return err
			}
		}
	}

	if !reflect.DeepEqual(old.policy, wanted.policy) {
		for _, ch := range wanted.policy.chains() {
			ch.Table = table
			if isNewTable {
				c.AddChain(&ch.Chain)
			} else {
				c.FlushChain(&ch.Chain)
			}
			for _, rule := range ch.rules {
				c.AddRule(&nftables.Rule{Table: table, Chain: &ch.Chain, Exprs: rule})
			}
		}
	}

	var errs []error
	for _, s := range allSets {
		errs = append(errs, queueElements(c, s, old.contents[s], wanted.contents[s]))
	}
	return errors.Join(errs...)
}

// queueElements adds the commands that change the elements of one set.
func queueElements(c *nftables.Conn, s *set, before, after elements) error {
	// A map of elements never changes, so the same map needs no comparison.
	if reflect.ValueOf(before).UnsafePointer() == reflect.ValueOf(after).UnsafePointer() {
		return nil
	}

	removed := difference(before, after)
	for i := range removed {
		removed[i].Val = nil // a deletion names only the key
	}
	added := difference(after, before)

	var errs []error
	for chunk := range slices.Chunk(removed, elementsPerMessage) {
		errs = append(errs, c.SetDeleteElements(s.declaration(table), chunk))
	}
	for chunk := range slices.Chunk(added, elementsPerMessage) {
		errs = append(errs, c.SetAddElements(s.declaration(table), chunk))
	}
	return errors.Join(errs...)
}

// queueDeletion deletes the table, which need not exist.
func queueDeletion(c *nftables.Conn) {
	c.AddTable(table)
	c.DelTable(table)
}

// difference returns the elements of a that b lacks, or has with another value.
func difference(a, b elements) (list []nftables.SetElement) {
	for key, value := range a {
		if other, has := b[key]; has && other == value {
			continue
		}
		list = append(list, nftables.SetElement{Key: []byte(key), Val: []byte(value)})
	}
	return list
}

// remove deletes the table and the rules in other tables, and closes the firewall.
func (f *firewall) remove() error {
	f.close()
	f.mu.Lock()
	defer f.mu.Unlock()

	restoreErr := f.transact(restoreForeignChains)
	deleteErr := f.transact(func(c *nftables.Conn) error {
		queueDeletion(c)
		queueHandovers(c, nil)
		return nil
	})
	if err := errors.Join(restoreErr, deleteErr); err != nil {
		return fmt.Errorf("remove the rules from nftables: %w", err)
	}
	return nil
}

// close stops the repairs.
func (f *firewall) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	_ = f.events.Close()
}
