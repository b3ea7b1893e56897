package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// In these tests, the VM db and its volume data begin on the node n1, whose id is 1. n2 has the id 2.

// forgedDecision is one write that no operation would make. The records are in the text format of protobuf.
type forgedDecision struct {
	name      string
	old, next string
	// other is the VM for the write of a volume, and the volume for the write of a VM. It does not change, and may be "".
	other   string
	command string
	// want is a part of the violation, or "" if the leader must accept the write.
	want string
}

func parseForged[M proto.Message](t *testing.T, record M, text string) M {
	t.Helper()
	if err := prototext.Unmarshal([]byte(text), record); err != nil {
		t.Fatal(err)
	}
	return record
}

func forgedVolume(t *testing.T, text string) *logv1.ClusterVolume {
	return parseForged(t, &logv1.ClusterVolume{}, `name:"data" uid:"data-uid" spec{} status{} `+text)
}

func forgedVM(t *testing.T, text string) *logv1.VM {
	return parseForged(t, &logv1.VM{}, `name:"db" uid:"db-uid" spec{} status{} volumes{volume:"data" uid:"data-uid"} `+text)
}

// check passes the write to the leader's invariants. s has the records that the write leaves unchanged.
func (d forgedDecision) check(t *testing.T, s *State, old, next proto.Message) {
	t.Helper()
	command := parseForged(t, &logv1.Command{}, d.command)
	got := s.findViolation(command, []Change{{Record: next, previous: old}}).GetCause()

	if d.want == "" && got != "" {
		t.Errorf("the leader discards the decision with %q, want it accepted", got)
	}
	if !strings.Contains(got, d.want) {
		t.Errorf("the violation is %q, want one with %q", got, d.want)
	}
}

// stateWithForged returns a state at the revision 9 with a volume, and with a VM unless that is nil.
func stateWithForged(volume *logv1.ClusterVolume, vm *logv1.VM) *State {
	s := New()
	s.meta = &logv1.Meta{Applied: 9}
	s.storeRecord(volumeKey(volume.Name), volume)
	if vm != nil {
		s.storeRecord(vmKey(vm.Name), vm)
	}
	return s
}

func TestLeaderAssertsInvariantsOfVolumeFiles(t *testing.T) {
	const (
		onN1      = `created{} node_id:1 node:"n1" `
		onN2      = `created{} node_id:2 node:"n2" `
		inSession = `replication{session_key:"first" epoch{index:5}} `
		noSession = `replication{epoch{index:5}} `

		n1InSync    = `copies{node_id:1 mirror{state:MIRROR_STATE_IN_SYNC}} `
		n2InSync    = `copies{node_id:2 mirror{state:MIRROR_STATE_IN_SYNC}} `
		n2OutOfSync = `copies{node_id:2 mirror{state:MIRROR_STATE_OUT_OF_SYNC}} `
		n2Removing  = `copies{node_id:2 removing{}} `

		fromN1 = `host_report{node_id:1}`
		fromN2 = `host_report{node_id:2}`
	)

	for _, d := range []forgedDecision{
		{name: "an in-sync mirror may be promoted", old: onN1 + inSession + n2InSync, next: onN2 + noSession + n1InSync},
		{
			name: "an out-of-sync mirror is not promoted", old: onN1 + inSession + n2OutOfSync, next: onN2 + noSession,
			want: "without a recovery",
		},
		{
			name: "an out-of-sync mirror does not become the only copy", old: onN1 + noSession + n2OutOfSync, next: onN2,
			want: "without a recovery",
		},
		{name: "a recovery may promote an out-of-sync mirror", old: onN1 + `replication{recover_from:2} ` + n2OutOfSync, next: onN2 + noSession},
		{
			name: "a promotion ends the session", old: onN1 + inSession + n2InSync, next: onN2 + inSession + n1InSync,
			want: "would outlast the promotion",
		},
		{
			name: "no mirror is promoted while a VM may write", old: onN1 + inSession + n2InSync, next: onN2 + noSession + n1InSync,
			other: `placement{node_id:1 incarnation{index:3}}`, want: "although db may write",
		},
		{
			name: "a stopped VM does not prevent a promotion", old: onN1 + inSession + n2InSync, next: onN2 + noSession + n1InSync,
			other: `placement{node_id:1 incarnation{index:3}} deallocated:true`,
		},
		{
			name: "a new session needs a higher epoch", old: onN1 + inSession, next: onN1 + `replication{session_key:"second" epoch{index:5}}`,
			want: "would not get a higher epoch",
		},
		{name: "the writer may add a mirror", old: onN1 + inSession + n2OutOfSync, next: onN1 + inSession + n2InSync, command: fromN1},
		{
			name: "a mirror does not add itself", old: onN1 + inSession + n2OutOfSync, next: onN1 + inSession + n2InSync, command: fromN2,
			want: "without a proposal of the writer",
		},
		{
			name: "no mirror is added without a session", old: onN1 + noSession + n2OutOfSync, next: onN1 + noSession + n2InSync, command: fromN1,
			want: "without a proposal of the writer",
		},
		{
			name: "an in-sync mirror is not deleted", old: onN1 + inSession + n2InSync, next: onN1 + inSession + n2Removing, command: fromN1,
			want: "the in-sync copy of data on node 2 would be deleted",
		},
		{name: "a host may report its mirror as gone", old: onN1 + inSession + n2InSync, next: onN1 + inSession + n2Removing, command: fromN2},
		{
			name: "the source of a move keeps its file", old: onN2 + `copies{node_id:1 old{}}`, next: onN2 + `copies{node_id:1 removing{}}`,
			command: fromN1, want: "before n2 has confirmed its own",
		},
		{
			name: "the target of a move may confirm its file", old: onN2 + `copies{node_id:1 old{}}`, next: onN2 + `copies{node_id:1 removing{}}`,
			command: fromN2,
		},
	} {
		t.Run(d.name, func(t *testing.T) {
			var vm *logv1.VM
			if d.other != "" {
				vm = forgedVM(t, d.other)
			}
			next := forgedVolume(t, d.next)
			d.check(t, stateWithForged(next, vm), forgedVolume(t, d.old), next)
		})
	}
}

func TestLeaderAssertsInvariantsOfMoves(t *testing.T) {
	const (
		switchover = `switchover{}`
		switched   = `placement{node_id:2 node:"n2"} migration{id:4 other{node_id:1} state:MIGRATION_STATE_SWITCHED}`
	)
	moving := func(state string) string {
		return `placement{node_id:1 node:"n1"} migration{id:4 other{node_id:2} state:MIGRATION_STATE_` + state + `}`
	}

	for _, d := range []forgedDecision{
		{name: "a loaded guest may switch after the hand-over", old: moving("HANDED_OVER loaded:true"), next: switched, command: switchover},
		{name: "a switch needs the hand-over", old: moving("SENDING loaded:true"), next: switched, command: switchover, want: "before n1 has handed it over"},
		{name: "a switch needs a loaded guest", old: moving("HANDED_OVER"), next: switched, command: switchover, want: "before that host has loaded it"},
		{
			name: "a switch needs a target", old: `placement{node_id:1 node:"n1"}`, next: switched, command: switchover,
			want: "not the target of its move",
		},
		{
			name: "a switch takes each volume along", old: moving("HANDED_OVER loaded:true"), next: switched, command: switchover,
			other: `node_id:1`, want: "leave the volume data on n1",
		},
		{name: "a move may be cancelled after the hand-over", old: moving("HANDED_OVER"), next: moving("CANCELLING")},
		{name: "a hand-over is not taken back", old: moving("HANDED_OVER"), next: moving("SENDING"), want: "would go from"},
		{name: "a switched move is not cancelled", old: moving("SWITCHED"), next: moving("CANCELLING"), want: "would go from"},
	} {
		t.Run(d.name, func(t *testing.T) {
			volume := forgedVolume(t, `created{} node_id:2`)
			if d.other != "" {
				volume = forgedVolume(t, `created{} `+d.other)
			}
			d.check(t, stateWithForged(volume, nil), forgedVM(t, d.old), forgedVM(t, d.next))
		})
	}
}
