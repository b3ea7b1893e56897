package blocks

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// RunModel runs the copies of one volume for a minute among faults, and then without any. It returns a line for the
// trace, which depends only on the seed, and the first broken promise.
func RunModel(seed uint64) (summary string, err error) {
	m := newModel(seed)
	m.run()

	summary = fmt.Sprintf("%d sectors written, %d versions of the list of in-sync copies", m.ledger.lastValue, m.version)
	if m.failure != "" {
		return summary, errors.New(m.failure)
	}
	return summary, nil
}

// model is a cluster with one volume. The model promotes at any time, and does not end the old writer.
type model struct {
	rand    *rand.Rand
	now     int64
	queue   []call // by time
	hosts   []*host
	ledger  Ledger
	rates   map[string]float64 // nil after the faults have ended
	failure string

	version, epoch uint64
	sessionKey     []byte
	writer         *host
	sectors        int
	confirmed      *logv1.Checkpoint
	damage         []func(*host) // the kinds that this run has
}

type call struct {
	at int64
	f  func()
}

type host struct {
	*model
	node     uint64
	copy     *Copy
	cutUntil int64

	ref              *logv1.CopyRef // from here on: the cluster's record
	inSync, retiring bool
	leftAt           *logv1.Checkpoint
	verification     *logv1.Verification
	differences      []*logv1.Extent

	image *Image
	// isDamaged is set if the disk has shrunk or gone back in time.
	isDamaged bool
}

func (m *model) BootTime() int64    { return m.now }
func (m *model) Random() *rand.Rand { return m.rand }
func (*host) MayWrite() bool        { return true }
func (*host) DrawLinkDelay() int64  { return 0 }

func (m *model) RunLater(after int64, f func()) {
	i, _ := slices.BinarySearchFunc(m.queue, m.now+after+1, func(c call, at int64) int { return int(c.at - at) })
	m.queue = slices.Insert(m.queue, i, call{m.now + after, f})
}

func (m *model) Draw(name string, lo, hi time.Duration) (time.Duration, bool) {
	if !chance.Occurs(m.rand, m.rates[name]) {
		return 0, false
	}
	return time.Duration(chance.Uniform(m.rand, lo, hi)), true
}

func (m *model) Find(p *logv1.CopyPeer) *Copy { return m.hosts[p.Ref.NodeId].copy }
func (h *host) Reaches(other Host) bool       { return max(h.cutUntil, other.(*host).cutUntil) <= h.now }

// send delivers a message between a host and the cluster: late, twice or never.
func (m *model) send(f func()) {
	for n := chance.Pick(m.rand, 0, 1, 1, 1, 1, 2); n > 0; n-- {
		late, _ := m.Draw("Late", 0, 10*time.Second)
		m.RunLater(int64(late)+chance.Uniform(m.rand, time.Millisecond, 50*time.Millisecond), f)
	}
}

func (h *host) Changed() {
	id := h.ref
	if change := h.copy.Report().Change; change != nil {
		h.send(func() { h.apply(change, id) })
	}
}

func (m *model) apply(c *logv1.InSyncChange, from *logv1.CopyRef) {
	if c.Version != m.version || from != m.writer.ref {
		return
	}
	target := m.hosts[c.Ref.GetNodeId()]
	isValid := bytes.Equal(c.SessionKey, m.sessionKey) && replica.SameCopy(c.Ref, target.ref)
	switch {
	case c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN:
		m.epoch = m.version + 1
		m.sessionKey = c.SessionKey
	case !isValid:
		m.commit()
		return
	case c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_NEWER:
		m.fail(fmt.Sprintf("copy %d passes for newer than the writer, which has not gone back in time", target.node))
	case c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED:
		if c.Verification == target.verification.GetId() {
			target.verification = nil
			target.differences = c.Differences
		}
	default:
		target.inSync = c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
		target.leftAt = nil
		target.verification = nil
	}

	if replica.CompareCheckpoints(c.Confirmed, m.confirmed) > 0 {
		m.confirmed = c.Confirmed
	}
	for _, h := range m.hosts {
		if !h.inSync && h.leftAt == nil {
			h.leftAt = c.Checkpoint
		}
	}
	m.commit()
}

func (m *model) commit() {
	m.version++
	m.check()
	for _, h := range m.hosts {
		h.sendDesired()
	}
}

func (h *host) desired() *logv1.DesiredReplication {
	o := &logv1.DesiredReplication{
		Generation: 1, Version: h.version, Epoch: &logv1.Incarnation{Generation: 1, Index: h.epoch}, SessionKey: h.sessionKey,
		Ref: h.ref, Writer: h == h.writer, CatchUpBytesPerSecond: 400,
	}
	if h.inSync {
		o.Confirmed = h.confirmed
	}
	for _, p := range h.hosts {
		if o.Writer && p != h {
			o.Peers = append(o.Peers, &logv1.CopyPeer{
				Ref: p.ref, Key: p.copy.Key, InSync: p.inSync, Retiring: p.retiring, LeftAt: p.leftAt, Verification: p.verification,
			})
		}
	}
	return o
}

func (h *host) sendDesired() {
	o := h.desired()
	c := h.copy
	sectors := h.sectors
	h.send(func() {
		if c != h.copy || (c.Session != nil && !o.Writer && h.rates != nil && h.rand.IntN(8) > 0) { // the old writer survives
			return
		}
		c.Sectors = max(c.Sectors, sectors)
		c.Update(o)
		if c.Desired.Writer && c.Session == nil {
			c.StartSession(h, func(error) {})
		}
	})
}

// replaceCopy gives the host a new, empty file.
func (h *host) replaceCopy() {
	h.ref = &logv1.CopyRef{NodeId: h.node, CopyId: h.version}
	h.inSync = false
	h.retiring = false
	h.copy = NewCopy(h, &h.ledger, replica.NewLabel(h.desired()), h.sectors, Content{})
	h.leftAt = nil
	h.verification = nil
	h.image = nil
	h.isDamaged = false
}

func (m *model) promote(h *host) {
	if h.inSync && !h.isDamaged {
		m.writer = h
		m.sessionKey = nil
		h.retiring = false
		h.verification = nil
		m.commit()
	}
}

func (m *model) disturb() {
	if m.rates == nil {
		return
	}
	h := chance.Pick(m.rand, m.hosts...)
	switch s := m.writer.copy.Session; m.rand.IntN(16) {
	case 0, 1:
		h.copy.PowerOff()
	case 2:
		h.copy.StopDaemon()
	case 3:
		h.cutUntil = m.now + chance.Uniform(m.rand, 0, 6*time.Second)
	case 4, 5:
		m.promote(h)
	case 6, 7, 8:
		if s != nil {
			s.onEnd = func(error) { m.promote(h) }
			chance.Pick(m.rand, s.Close, s.Close, s.Kill)()
		}
	case 9:
		if h != m.writer {
			h.copy.PowerOff()
			h.replaceCopy()
			m.commit()
		}
	case 10:
		h.retiring = h != m.writer && !h.retiring
		m.commit()
	case 11:
		m.sectors = min(m.sectors+1, MaxSectors)
		m.commit()
	case 12:
		h.verify()
	default:
		if len(m.damage) > 0 {
			chance.Pick(m.rand, m.damage...)(h)
		}
	}
	m.RunLater(chance.Exponential(m.rand, time.Duration(m.rates["Pause"]), time.Minute), m.disturb)
}

func (h *host) verify() {
	if h.inSync && h != h.writer {
		h.verification = &logv1.Verification{Id: h.version}
		h.commit()
	}
}

func (h *host) breakSector() { h.copy.SetUnreadable(h.rand.IntN(h.copy.FileSectors()), true) }

// shrink and goBack hit only mirrors, because the model has no rule for a lost writer. It promotes no damaged copy either.
func (h *host) shrink() {
	known := min(h.copy.FileSectors(), int(h.copy.Label.SizeBytes/SectorBytes))
	if h != h.writer && h.copy.Session == nil && known > 0 {
		h.isDamaged = true
		h.copy.Shrink(h.rand.IntN(known))
	}
}

func (h *host) goBack() {
	if h.image == nil || h.rand.IntN(3) == 0 {
		h.image = new(h.copy.TakeImage())
	} else if h != h.writer {
		h.isDamaged = true
		h.copy.PutBack(*h.image)
		h.image = nil
	}
}

// repeat sends the desired state and the proposals again.
func (m *model) repeat() {
	for _, h := range m.hosts {
		h.sendDesired()
		h.Changed()
	}
	m.RunLater(int64(500*time.Millisecond), m.repeat)
}

func (m *model) fail(text string) {
	if m.failure == "" {
		m.failure = fmt.Sprintf("at %v: %s", time.Duration(m.now), text)
	}
}

// check checks the in-sync copies, and each copy that a restore could choose.
func (m *model) check() {
	for _, h := range m.hosts {
		if h.isDamaged {
			continue // checkEqual judges whether the writer has noticed
		}
		if text := m.ledger.Lacks(h.copy); text != "" && h.inSync {
			m.fail(fmt.Sprintf("copy %d is in sync: %s", h.node, text))
		} else if h.inSync && h.copy.Label.Partial {
			m.fail(fmt.Sprintf("copy %d is in sync, and partial", h.node))
		} else if text != "" && m.couldBeRestored(h.copy.Label) {
			m.fail(fmt.Sprintf("a restore could choose copy %d: %s", h.node, text))
		}
	}
}

// couldBeRestored reports whether all in-sync copies of a label exist, and none of them has written later.
func (m *model) couldBeRestored(label *logv1.CopyLabel) bool {
	return label.LastWriteEpoch != nil && !label.Partial && !slices.ContainsFunc(label.InSyncCopies, func(ref *logv1.CopyRef) bool {
		h := m.hosts[ref.NodeId]
		return !replica.SameCopy(h.ref, ref) || h.isDamaged || replica.CompareEpochs(h.copy.Label.LastWriteEpoch, label.LastWriteEpoch) > 0
	})
}

func (m *model) runFor(d time.Duration) {
	for end := m.now + int64(d); m.failure == "" && m.queue[0].at < end; {
		c := m.queue[0]
		m.queue = m.queue[1:]
		m.now = c.at
		c.f()
	}
}

func newModel(seed uint64) *model {
	m := &model{rand: chance.Stream(seed, "model"), version: 1, sectors: 5, rates: map[string]float64{}}
	m.ledger = Ledger{OnChange: m.check, OnLoss: m.fail}
	for node := range 2 + seed%2 {
		h := &host{model: m, node: node}
		m.hosts = append(m.hosts, h)
		h.replaceCopy()
	}

	m.writer = m.hosts[0]
	m.writer.inSync = true
	m.writer.copy.Label = &logv1.CopyLabel{}

	for _, name := range append(Failpoints, "Late") {
		m.rates[name] = chance.Pick(m.rand, 0, 0, 0.003, 0.03)
	}
	m.rates["Late"] *= 5
	m.rates["Pause"] = float64(chance.Pick(m.rand, 200*time.Millisecond, time.Second, 4*time.Second))
	m.damage = chance.Pick(m.rand, nil, []func(*host){(*host).breakSector}, []func(*host){(*host).shrink, (*host).goBack, (*host).goBack})
	return m
}

func (m *model) run() {
	m.repeat()
	m.disturb()
	m.runFor(time.Minute)

	m.rates = nil
	for _, h := range m.hosts {
		h.retiring = false
	}
	m.writer.copy.file.isUnreadable = [MaxSectors]bool{} // no other copy may have these sectors
	m.commit()
	m.runFor(45 * time.Second)

	s := m.writer.copy.Session
	if s == nil || slices.ContainsFunc(m.hosts, func(h *host) bool { return !h.inSync }) {
		m.fail("the copies are not in sync again")
	} else if (s.WaitingSince != 0 && m.now-s.WaitingSince > int64(time.Second)) || !s.IsOpen {
		m.fail("the guest's requests are not answered")
	} else {
		m.checkEqual()
	}
}

// checkEqual lets a scrub compare the copies while the guest writes. No difference may be left, and no unreadable sector.
func (m *model) checkEqual() {
	for _, h := range m.hosts {
		h.differences = nil // a sector that neither copy could read was one
		h.verify()
	}
	m.runFor(10 * time.Second)

	for _, h := range m.hosts {
		isUnreadable := slices.Contains(h.copy.file.isUnreadable[:m.writer.copy.Session.size/SectorBytes], true)
		if h.verification != nil || len(h.differences) > 0 || isUnreadable {
			m.fail(fmt.Sprintf("copy %d has the verification %v, the differences %v, and unreadable sectors: %t", h.node, h.verification, h.differences, isUnreadable))
		}
		if text := m.ledger.Lacks(h.copy); text != "" {
			m.fail(fmt.Sprintf("copy %d at the end: %s", h.node, text))
		}
	}
}
