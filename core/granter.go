package core

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The leader's side of the lease. A Sync is answered by a Grant only after a
// round that began after it arrived has proven the leadership, and with the
// state applied up to there; and only to the epoch that the state has, bound to
// the boot that asks, neither fenced nor being fenced.

// sync takes what a host says, and asks for a round.
func (s *server) sync(m *logv1.Sync) {
	if s.leading == nil {
		s.answer(m, &logv1.Grant{Refusal: "this server is not the leader", LeaderId: s.leaderID()})
		return
	}
	l := s.leading
	if n := s.state.Node(m.NodeId); n.GetHost() != nil {
		v := l.host(n.Id)
		v.synced = l.now.Boot
		l.followHost(v, n, m)
		if m.Epoch == 0 && l.state.Earlier(n) {
			v.listed, v.alive = true, m.Alive
		}
		if n.Host.BootId == m.BootId {
			v.spoke = l.now.Boot
		}
		if n.Host.BootId == m.BootId || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			v.heard = l.now.Boot
		} else {
			l.stranger(v, n, m.BootId)
			l.rebooted(v, n)
		}
		l.news(v, n, m)
	}
	if m.News {
		return
	}
	s.rounds.waiting.grants = append(s.rounds.waiting.grants, m)
}

// stranger hears from another boot than the one that holds the epoch. After a
// reboot that is as it must be, for a window. But where both are heard, in turn,
// there are two machines.
func (l *leader) stranger(v *hostView, n *logv1.Node, boot string) {
	first, known := v.strangers[boot]
	switch {
	case !known:
		if v.strangers == nil || len(v.strangers) >= mostStrangers {
			v.strangers = map[string]int64{}
		}
		v.strangers[boot] = l.now.Boot
	case v.heard > first && l.now.Boot-v.cloned >= proposeHostAgain && !cluster.RefusedBoot(n, "HostCloned", boot):
		v.cloned = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Clone{Clone: &logv1.CloneOp{
			NodeId: n.Id, BootId: boot, Epoch: n.Host.Epoch,
		}}})
	}
}

// rebooted suspects a host whose boot is silent while another boot of it asks for leases: most
// likely it has rebooted. A VM placed there now would only wait for the next epoch, and count as
// one that the boot before may have started.
func (l *leader) rebooted(v *hostView, n *logv1.Node) {
	renew := int64(l.state.Settings().GetRenewMs()) * milli
	if !n.Host.Suspect && l.now.Boot-v.heard > renew+renew/2 && l.now.Boot-v.proposed >= proposeHostAgain {
		l.suspect(v, n, true)
	}
}

// mostStrangers bounds what a leader remembers of a host's other boots.
const mostStrangers = 8

// news proposes what the state does not know yet.
func (l *leader) news(v *hostView, n *logv1.Node, m *logv1.Sync) {
	h := n.Host
	if n.Lost { // it is told so, and ends what it runs; until then its machine is on
		if h.Suspect && h.BootId == m.BootId && l.now.Boot-v.proposed >= proposeHostAgain {
			l.suspect(v, n, false)
		}
		return
	}
	if h.Unsearched && m.Searched && l.now.Boot-v.searched >= proposeHostAgain {
		v.searched = l.now.Boot
		l.propose(&logv1.Command{Op: &logv1.Command_Found{Found: &logv1.FoundOp{NodeId: n.Id, Found: m.Found}}})
	}
	if h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		// Who is known to be refused must not keep another from being heard.
		known := cluster.RefusedBoot(n, "HostRefused", m.BootId) && l.state.MayNotBoot(n, m.BootId, m.Facts.GetMachineIds()) != ""
		if l.now.Boot-v.booted >= proposeHostAgain && (m.Facts != nil || h.BootId == m.BootId) && !known {
			v.booted = l.now.Boot
			l.propose(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
				NodeId: n.Id, BootId: m.BootId, Epoch: h.Epoch, Facts: m.Facts,
			}}})
		}
		return
	}
	if h.BootId != m.BootId || h.Epoch != m.Epoch {
		return
	}
	if h.Suspect && l.now.Boot-v.proposed >= proposeHostAgain {
		l.suspect(v, n, false)
	}
	l.report(v, h, m)
}

// report proposes a host's observations, each once unless it got lost.
func (l *leader) report(v *hostView, h *logv1.HostState, m *logv1.Sync) {
	if v.epoch != m.Epoch || l.now.Boot-v.toldAt >= proposeHostAgain {
		v.epoch, v.reported = m.Epoch, h.Sequence
	}
	fresh := slices.Clone(m.Observations)
	fresh = slices.DeleteFunc(fresh, func(o *logv1.Observation) bool { return o.Sequence <= max(v.reported, h.Sequence) })
	facts := m.Facts
	if facts != nil && proto.Equal(facts, h.Facts) {
		facts = nil
	}
	ready := l.state.Unrecorded(m.NodeId, m.Prepared)
	volumes := l.state.UnrecordedVolumes(m.NodeId, m.Volumes)
	kept, missing := m.SnapshotsKept, m.SnapshotsMissing
	if !l.state.AwaitsKept(m.NodeId, kept, missing) {
		kept, missing = 0, nil
	}
	if len(fresh) == 0 && facts == nil && len(ready) == 0 && kept == 0 && volumes == nil {
		return
	}
	v.toldAt = l.now.Boot
	if !l.propose(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
		NodeId: m.NodeId, BootId: m.BootId, Epoch: m.Epoch, Observations: fresh, Facts: facts, Prepared: ready, Volumes: volumes, SnapshotsKept: kept, SnapshotsMissing: missing,
	}}}) {
		return // a later report without these would make them count as old
	}
	for _, o := range fresh {
		v.reported = max(v.reported, o.Sequence)
	}
}

// grant answers a Sync whose round has been proven. So the state has every node
// that was admitted before the Sync was sent: what it does not have was removed.
func (l *leader) grant(m *logv1.Sync) {
	n := l.state.Node(m.NodeId)
	h := n.GetHost()
	if h == nil || n.Lost {
		l.answer(m, &logv1.Grant{Removed: true, Refusal: "this host was removed from the cluster"})
		return
	}
	v := l.host(m.NodeId)
	held := text.Sentence(l.state.Held(n))
	switch {
	case held != "":
		l.answer(m, &logv1.Grant{Refusal: held})
	case h.Unsearched:
		l.answer(m, &logv1.Grant{Refusal: "the cluster was restored from a backup, and has not recorded this host's VMs yet"})
	case h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		why := "the host has not joined yet"
		if m.Facts != nil {
			why = cmp.Or(text.Sentence(l.state.MayNotBoot(n, m.BootId, m.Facts.GetMachineIds())), why)
		}
		l.answer(m, &logv1.Grant{Refusal: why})
	case h.BootId != m.BootId:
		l.answer(m, &logv1.Grant{Refusal: "an earlier boot of this host has the leases; this one gets them when they have certainly expired. If both machines are running, one is a clone"})
	case m.Lapsed && m.Epoch == h.Epoch:
		l.answer(m, &logv1.Grant{Refusal: "the lease has expired; this host gets a new one when all its old leases have certainly expired"})
	case v.fencing == h.Epoch:
		l.answer(m, &logv1.Grant{Refusal: "the host is being fenced"})
	default:
		v.granted = l.now.Boot
		from := m.Revision
		if m.Epoch != h.Epoch {
			from = 0
		}
		g := &logv1.Grant{Granted: true, Epoch: h.Epoch, Sequence: h.Sequence, From: from}
		g.To, g.Assignments = l.state.Assignments(m.NodeId, from)
		if g.PrepareRevision = h.PrepareRevision; g.PrepareRevision != m.PrepareRevision {
			g.Preparations = l.state.Preparations(m.NodeId)
		}
		l.order(v, g, m.VolumeRevision)
		if g.SnapshotRevision = max(h.SnapshotRevision, 1); g.SnapshotRevision != m.SnapshotRevision || m.Epoch != h.Epoch {
			g.Snapshots, g.Known = l.state.KeptSnapshots(m.NodeId), l.state.Meta().Known
		}
		v.revision = g.To
		g.Disposals = l.state.Disposals(m.NodeId, m.Found)
		l.answer(m, g)
	}
}

// order adds the orders for a host's volumes to a Grant, when they are later than
// those that it has.
func (l *leader) order(v *hostView, g *logv1.Grant, has uint64) {
	if l.state.VolumeRevision(v.id) > has {
		g.VolumeRevision, g.Volumes = l.state.VolumeOrders(v.id)
	}
	v.volumes = max(has, g.VolumeRevision)
}

// answer sends a Grant back to the host that asked.
func (s *server) answer(m *logv1.Sync, g *logv1.Grant) {
	g.NodeId, g.BootId, g.Nonce = m.NodeId, m.BootId, m.Nonce
	g.Settings = s.state.Settings()
	if g.LeaderId == 0 {
		g.LeaderId = s.leaderID()
	}
	g.Servers, g.ServersRevision = s.serverList(), s.state.Revision()
	address := cmp.Or(s.address(m.NodeId), m.Address)
	if n := s.state.Node(m.NodeId); s.leading == nil && !cluster.IsServer(n) { // a host at a new address must find the leader
		address = cmp.Or(m.Address, address)
	}
	s.sendGrant(m.NodeId, address, g)
}

func (s *server) sendGrant(to uint64, address string, g *logv1.Grant) {
	s.send(Message{To: to, Address: address, Envelope: &logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: g}}})
}

// serverList is where the servers are. It is shared, and must not be changed.
func (s *server) serverList() []*logv1.Node {
	if s.list != nil && s.listed == s.state.ServersVersion() {
		return s.list
	}
	list := []*logv1.Node{}
	s.state.Servers(func(n *logv1.Node) bool {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER || n.Server == logv1.ServerState_SERVER_STATE_LEARNER {
			list = append(list, Contact(n))
		}
		return true
	})
	s.list, s.listed = list, s.state.ServersVersion()
	return list
}

// push tells hosts at once what this step changed for them. It extends nothing.
func (l *leader) push() {
	if len(l.touched) == 0 {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(l.touched)) {
		n := l.state.Node(id)
		h, v := n.GetHost(), l.hosts[id]
		if h == nil || v == nil || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE || v.revision == 0 ||
			h.Revision <= v.revision && l.state.VolumeRevision(id) <= v.volumes {
			continue
		}
		g := &logv1.Grant{NodeId: id, BootId: h.BootId, Epoch: h.Epoch, Sequence: h.Sequence, From: v.revision, LeaderId: l.id.ID, SnapshotRevision: h.SnapshotRevision}
		g.To, g.Assignments = l.state.Assignments(id, v.revision)
		g.VolumeRevision = l.state.VolumeRevision(id)
		v.volumes = max(v.volumes, g.VolumeRevision)
		v.revision = g.To
		l.sendGrant(id, l.address(id), g)
	}
	clear(l.touched)
}
