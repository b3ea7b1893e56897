package core

import "testing"

func TestCountsTrackLeadersProposalsAndRenewals(t *testing.T) {
	v := newThreeNodes(t)
	lead := v.nodes[1].node.Status().Leader
	var host uint64 // a follower
	for _, id := range v.nodeIDs() {
		c := v.nodes[id].node.Status().Counts
		if c.LeaderChanges == 0 || (c.Proposed > 0) != (id == lead) || c.Dropped > c.Proposed {
			t.Errorf("node %d, of which %d leads: %+v", id, lead, c)
		}
		if id != lead {
			host = id
		}
	}
	count := func() Counts { return v.nodes[host].node.Status().Counts }

	before := count()
	v.runFor(30 * second)
	calm := count()
	if n := calm.Renewals - before.Renewals; n < 35 || n > 40 || calm.Late != before.Late {
		t.Errorf("%d renewals in 30 s, one every 0.8 s is due: %+v", n, calm)
	}
	v.cut[host] = true
	v.runFor(2 * second) // the lease is 4 s
	v.cut[host] = false
	v.runFor(5 * second)
	if late := count(); late.Late != calm.Late+1 {
		t.Errorf("a renewal after 2 of 4 s: %+v, before %+v", late, calm)
	}

	before = count()
	v.cut[lead] = true
	v.runFor(10 * second)
	if now := v.nodes[host].node.Status(); now.Leader == lead || now.Counts.LeaderChanges != before.LeaderChanges+1 {
		t.Errorf("the leader is gone: %+v, before %+v", now, before)
	}
}
