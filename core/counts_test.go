package core

import "testing"

func (v *testCluster) countsOf(name string) Counts {
	return v.nodes[v.byName(v.t, name)].node.Status().Counts
}

func TestOnlyLeaderCountsProposals(t *testing.T) {
	v := newThreeNodes(t)

	expectAtLeast(t, "the proposals of the leader n1", v.countsOf("n1").Proposed, 1)
	expectEqual(t, "the proposals of the follower n2", v.countsOf("n2").Proposed, 0)
	expectEqual(t, "the proposals of the follower n3", v.countsOf("n3").Proposed, 0)
}

func TestHealthyClusterCountsNoDroppedProposals(t *testing.T) {
	v := newThreeNodes(t)

	for _, name := range threeNodeNames {
		expectEqual(t, "the dropped proposals of "+name, v.countsOf(name).Dropped, 0)
	}
}

func TestHostCountsEachRenewal(t *testing.T) {
	v := newThreeNodes(t)
	before := v.countsOf("n3").Renewals

	v.runFor(30 * second)

	expectBetween(t, "the renewals in 30 s, at one every 0.8 s", v.countsOf("n3").Renewals-before, 35, 40)
}

func TestRenewalCountsAsLateAfterHalfOfTheLease(t *testing.T) {
	type interruption struct {
		length   int64
		wantLate uint64
	}

	forEachCase(t, map[string]interruption{
		"no renewal of a connected host is late":   {length: 0, wantLate: 0},
		"one renewal is late after 2 s of the 4 s": {length: 2 * second, wantLate: 1},
	}, func(t *testing.T, c interruption) {
		v := newThreeNodes(t)
		host := v.byName(t, "n3")
		before := v.countsOf("n3").Late
		v.runFor(30 * second)

		v.cut[host] = true
		v.runFor(c.length)
		v.cut[host] = false
		v.runFor(5 * second)

		expectEqual(t, "the late renewals", v.countsOf("n3").Late-before, c.wantLate)
	})
}

func TestFirstLeaderCountsAsLeaderChange(t *testing.T) {
	v := newThreeNodes(t)

	for _, name := range threeNodeNames {
		expectEqual(t, "the leader changes of "+name, v.countsOf(name).LeaderChanges, 1)
	}
}

func TestElectionCountsAsOneLeaderChange(t *testing.T) {
	v := newThreeNodes(t)
	before := v.countsOf("n3").LeaderChanges

	v.cut[v.byName(t, "n1")] = true
	v.runFor(10 * second)

	leader := v.nodes[v.byName(t, "n3")].node.Status().Leader
	expectBetween(t, "the id of the new leader", leader, v.byName(t, "n2"), v.byName(t, "n3"))
	expectEqual(t, "the leader changes since n1 was cut off", v.countsOf("n3").LeaderChanges-before, 1)
}
