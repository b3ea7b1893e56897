package core

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The tests of this file share one timeline, which starts at the election.
const (
	firstCheckAt    = 300 * milli  // the leader first checks the host's epoch, which starts the fencing window
	lastHeartbeatAt = 1700 * milli // the heartbeat of the case arrives, if it has one

	threeRenewals = 3 * renewMs * milli
)

// leadUntilSilence plays the timeline up to lastHeartbeatAt. heartbeat may be nil. The leader's proposals have no effect.
func (r *rig) leadUntilSilence(host edits, heartbeat *logv1.Heartbeat) {
	r.with(host...).lead().discardCommands()
	r.wait(firstCheckAt).tick()

	r.wait(lastHeartbeatAt - firstCheckAt)
	if heartbeat != nil {
		r.sendHeartbeat(heartbeat)
	}
}

// asStatusReport makes a heartbeat ask for no Grant.
func asStatusReport(m *logv1.Heartbeat) { m.StatusOnly = true }

func fenceWindow(leaseMs uint32) int64 { return record.FenceWindow(record.DefaultSettings(), leaseMs) }

type suspicionCase struct {
	host      edits
	heartbeat *logv1.Heartbeat
	// wantSilentSince is the last contact that counts. Zero means the election.
	wantSilentSince int64
}

func (c suspicionCase) want() *logv1.SuspectOp {
	// Without any contact, this leader has no record of when the silence began.
	return &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true, UnknownOutage: c.wantSilentSince == 0}
}

func suspicionCases() map[string]suspicionCase {
	missesGrants := func(r *rig) { r.host.Host.Lapsed = true }
	refusesOtherBoot := func(r *rig) { r.host.Host.RefusedBoot = "other" }

	return map[string]suspicionCase{
		"without a heartbeat, the silence starts at the election": {},
		"a host that is suspect for its missing Grants is recorded as silent too": {
			host: edits{isSuspect, missesGrants},
		},
		"a status report restarts the silence": {
			heartbeat:       hostHeartbeat(asStatusReport),
			wantSilentSince: lastHeartbeatAt,
		},
		"another boot does not hide the silence of the epoch's owner": {
			heartbeat: hostHeartbeat(ofOtherBoot),
		},
		"a host that was removed as lost is still watched": {
			host:            edits{isFenced, isLost},
			heartbeat:       hostHeartbeat(asStatusReport),
			wantSilentSince: lastHeartbeatAt,
		},
		"a refused boot of a fenced host is still watched": {
			host:            edits{isFenced, refusesOtherBoot},
			heartbeat:       hostHeartbeat(ofOtherBoot),
			wantSilentSince: lastHeartbeatAt,
		},
	}
}

func TestLeaderSuspectsHostAfterThreeMissedRenewals(t *testing.T) {
	runCases(t, suspicionCases(), func(r *rig, c suspicionCase) {
		r.leadUntilSilence(c.host, c.heartbeat)

		dueAt := c.wantSilentSince + threeRenewals
		r.expectAfter(dueAt-lastHeartbeatAt, r.tickProposals, c.want())
	})
}

func TestLeaderRepeatsSuspicionThatHadNoEffect(t *testing.T) {
	runCases(t, suspicionCases(), func(r *rig, c suspicionCase) {
		r.leadUntilSilence(c.host, c.heartbeat)
		dueAt := c.wantSilentSince + threeRenewals
		r.wait(dueAt - lastHeartbeatAt).tick()

		r.expectAfter(hostProposalRetry, r.tickProposals, c.want())
	})
}

type fenceCase struct {
	host      edits
	heartbeat *logv1.Heartbeat

	wantStart, wantWait int64 // the fence is due at their sum
	wantLong, wantOff   bool
}

// wantAfter returns the fence that the leader proposes when it has waited for a time.
func (c fenceCase) wantAfter(waited int64) *logv1.FenceOp {
	return &logv1.FenceOp{NodeId: hostID, Epoch: rigEpoch, Term: leaderTerm, Long: c.wantLong, Off: c.wantOff, WaitedNs: waited}
}

func fenceCases() map[string]fenceCase {
	hasShortLeaseOf20s := hasLease(logv1.LeaseClass_LEASE_CLASS_SHORT, 20_000)
	hasLongLeaseOf100s := hasLease(logv1.LeaseClass_LEASE_CLASS_LONG, 100_000)

	return map[string]fenceCase{
		"a VM with a long lease does not lengthen the short window": {
			host:      edits{isSuspect, awaitsFence, hasLongLeaseOf100s},
			wantStart: firstCheckAt, wantWait: fenceWindow(shortMs),
		},
		"a VM with its own short lease lengthens the short window": {
			host:      edits{isSuspect, awaitsFence, hasShortLeaseOf20s},
			wantStart: firstCheckAt, wantWait: fenceWindow(20_000),
		},
		"a Grant restarts the short window": {
			host:      edits{isSuspect, awaitsFence},
			heartbeat: hostHeartbeat(),
			wantStart: lastHeartbeatAt, wantWait: fenceWindow(shortMs),
		},
		"a status report does not restart the short window": {
			host:      edits{isSuspect, awaitsFence},
			heartbeat: hostHeartbeat(asStatusReport),
			wantStart: firstCheckAt, wantWait: fenceWindow(shortMs),
		},
		"a new boot causes a fence although no VM waits": {
			host:      edits{isSuspect},
			heartbeat: hostHeartbeat(ofOtherBoot),
			wantStart: firstCheckAt, wantWait: fenceWindow(shortMs),
		},
		"a removal as lost causes a fence although no VM waits": {
			host:      edits{isSuspect, isLost},
			wantStart: firstCheckAt, wantWait: fenceWindow(shortMs),
		},
		"a refused renewal does not restart the long window": {
			host:      edits{isFenced},
			heartbeat: hostHeartbeat(),
			wantStart: firstCheckAt, wantWait: fenceWindow(longMs), wantLong: true,
		},
		"a VM with its own long lease lengthens the long window": {
			host:      edits{isFenced, hasLongLeaseOf100s},
			wantStart: firstCheckAt, wantWait: fenceWindow(100_000), wantLong: true,
		},
		"another boot does not postpone the fence of a host declared off": {
			host:      edits{isFenced, isOff},
			heartbeat: hostHeartbeat(ofOtherBoot),
			wantStart: firstCheckAt, wantWait: threeRenewals, wantOff: true,
		},
		"a status report postpones the fence of a host declared off": {
			host:      edits{isFenced, isOff},
			heartbeat: hostHeartbeat(asStatusReport),
			wantStart: firstCheckAt, wantWait: (lastHeartbeatAt - firstCheckAt) + threeRenewals, wantOff: true,
		},
	}
}

func TestLeaderFencesHostWhenItsWindowEnds(t *testing.T) {
	runCases(t, fenceCases(), func(r *rig, c fenceCase) {
		r.leadUntilSilence(c.host, c.heartbeat)

		dueAt := c.wantStart + c.wantWait
		r.expectAfter(dueAt-lastHeartbeatAt, r.tickProposals, c.wantAfter(c.wantWait))
	})
}

func TestLeaderRepeatsFenceThatHadNoEffect(t *testing.T) {
	runCases(t, map[string]fenceCase{
		"short fence": {
			host:      edits{isSuspect, awaitsFence},
			heartbeat: hostHeartbeat(),
			wantStart: lastHeartbeatAt, wantWait: fenceWindow(shortMs),
		},
		"long fence": {
			host:      edits{isFenced},
			heartbeat: hostHeartbeat(),
			wantStart: firstCheckAt, wantWait: fenceWindow(longMs), wantLong: true,
		},
		"declared off": {
			host:      edits{isFenced, isOff},
			heartbeat: hostHeartbeat(ofOtherBoot),
			wantStart: firstCheckAt, wantWait: threeRenewals, wantOff: true,
		},
	}, func(r *rig, c fenceCase) {
		r.leadUntilSilence(c.host, c.heartbeat)
		dueAt := c.wantStart + c.wantWait
		r.wait(dueAt - lastHeartbeatAt).tick()

		r.expectAfter(hostProposalRetry, r.tickProposals, c.wantAfter(c.wantWait+hostProposalRetry))
	})
}

func TestLeaderProposesNoFenceThatWouldReleaseNothing(t *testing.T) {
	hasBothFences := func(r *rig) { r.host.Host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED_LONG }

	runCases(t, map[string]edits{
		"nothing waits for the fence":              {isSuspect, hasLease(logv1.LeaseClass_LEASE_CLASS_SHORT, 20_000)},
		"the host declared off never had an epoch": {isNew, isOff},
		"the host has both fences already":         {hasBothFences},
	}, func(r *rig, host edits) {
		r.leadUntilSilence(host, nil)

		r.expectAfter(2*fenceWindow(longMs), r.tickProposals, nil)
		r.expectAfter(hostProposalRetry, r.tickProposals, nil)
	})
}
