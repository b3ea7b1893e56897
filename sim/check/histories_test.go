package check

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

func vmOf(uid string, run bool, gen uint32, deleting bool) *logv1.VM {
	return &logv1.VM{Name: "a", Uid: uid, Run: run, RunGeneration: gen, SpecGeneration: 1, Deleting: deleting}
}

func withNextSpec(vm *logv1.VM) *logv1.VM {
	vm.SpecGeneration++
	return vm
}

func errorWithCode(code logv1.ErrorCode) *logv1.Error { return &logv1.Error{Code: code} }

func checkHistory(t *testing.T, ops ...*client.Operation) *world.Failure {
	w := newEnv(t)
	defer w.Close()
	w.clients.History = ops
	for i, op := range ops {
		op.Name = "a"
		if op.Call == 0 {
			op.Call = int64(10 * (i + 1))
		}
		if op.Return == 0 && !op.Unknown {
			op.Return = op.Call + 5
		}
	}
	w.checkHistories()
	return w.Failure
}

func TestHistoriesMustBeLinearizable(t *testing.T) {
	const (
		taken = logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS
		none  = logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	)
	create := func(uid string) *client.Operation {
		return &client.Operation{Verb: client.Create, VM: vmOf(uid, true, 1, false)}
	}
	get := func(vm *logv1.VM) *client.Operation { return &client.Operation{Verb: client.Get, VM: vm} }
	refused := func(verb client.Verb, reason *text.Template) *client.Operation {
		return &client.Operation{Verb: verb, Error: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Reason: reason.Name}}
	}
	for _, c := range []struct {
		what string
		ok   bool
		ops  []*client.Operation
	}{
		{"created and seen", true, []*client.Operation{get(nil), create("1"), get(vmOf("1", true, 1, false))}},
		{"created and not seen", false, []*client.Operation{create("1"), get(nil)}},
		{"another uid", false, []*client.Operation{create("1"), get(vmOf("2", true, 1, false))}},
		{"created twice", false, []*client.Operation{create("1"), create("2")}},
		{"refused, and rightly", true, []*client.Operation{create("1"), {Verb: client.Create, Error: errorWithCode(taken)}}},
		{"refused, and wrongly", false, []*client.Operation{{Verb: client.Create, Error: errorWithCode(taken)}, get(nil)}},
		{"stopped", true, []*client.Operation{create("1"), {Verb: client.Stop, VM: vmOf("1", false, 1, false)}, get(vmOf("1", false, 1, false))}},
		{"a stop is lost", false, []*client.Operation{create("1"), {Verb: client.Stop, VM: vmOf("1", false, 1, false)}, get(vmOf("1", true, 1, false))}},
		{"a pause is refused during a move", true, []*client.Operation{create("1"), refused(client.PauseVM, text.VMMoving)}},
		{"a stop is refused during a move", false, []*client.Operation{create("1"), refused(client.Stop, text.VMMoving)}},
		{"a stop is refused during a deletion", false, []*client.Operation{
			create("1"), {Verb: client.Delete, VM: vmOf("1", false, 1, true)}, refused(client.Stop, text.VMDeleting),
		}},
		{"restarted once", true, []*client.Operation{create("1"), {Verb: client.Restart, VM: vmOf("1", true, 2, false)}}},
		{"restarted twice for one request", false, []*client.Operation{create("1"), {
			Verb: client.Restart, VM: vmOf("1", true, 2, false),
		}, get(vmOf("1", true, 3, false))}},
		{"deleted, seen, gone, made again", true, []*client.Operation{
			create("1"), {Verb: client.Delete, VM: vmOf("1", false, 1, true)}, get(vmOf("1", false, 1, true)),
			{Verb: client.Create, Error: errorWithCode(taken)}, get(nil), create("2"), get(vmOf("2", true, 1, false)),
		}},
		{"gone and back", false, []*client.Operation{create("1"), {
			Verb: client.Delete, VM: vmOf("1", false, 1, true),
		}, get(nil), get(vmOf("1", false, 1, true))}},
		{"an unknown create that happened late", true, []*client.Operation{{Verb: client.Create, Unknown: true}, get(nil), get(vmOf("1", true, 1, false))}},
		{"an unknown create that never happened", true, []*client.Operation{{Verb: client.Create, Unknown: true}, get(nil), create("2")}},
		{"an unknown create that happened twice", false, []*client.Operation{
			{Verb: client.Create, Unknown: true}, get(vmOf("1", true, 1, false)), {Verb: client.Delete, VM: vmOf("1", false, 1, true)},
			get(nil), get(vmOf("2", true, 1, false)),
		}},
		{"an unknown create while the old one goes", true, []*client.Operation{
			create("1"), {Verb: client.Delete, VM: vmOf("1", false, 1, true)}, {Verb: client.Create, Unknown: true}, get(vmOf("2", true, 1, false)),
		}},
		{"updated", true, []*client.Operation{create("1"), {
			Verb: client.Update, VM: withNextSpec(vmOf("1", true, 1, false)),
		}, get(withNextSpec(vmOf("1", true, 1, false)))}},
		{"an update is lost", false, []*client.Operation{create("1"), {
			Verb: client.Update, VM: withNextSpec(vmOf("1", true, 1, false)),
		}, get(vmOf("1", true, 1, false))}},
		{"an update that nobody heard of", true, []*client.Operation{
			create("1"), {Verb: client.Update, Unknown: true}, get(withNextSpec(vmOf("1", true, 1, false))),
		}},
		{"an update that there was no room for", true, []*client.Operation{create("1"), {Verb: client.Update, Unknown: true}, get(vmOf("1", true, 1, false))}},
		{"an update counted twice", false, []*client.Operation{
			create("1"), {Verb: client.Update, Unknown: true}, get(withNextSpec(withNextSpec(vmOf("1", true, 1, false)))),
		}},
		{"not found, and there", false, []*client.Operation{create("1"), {Verb: client.Stop, Error: errorWithCode(none)}}},
		{"at the same time, either order", true, []*client.Operation{
			{Verb: client.Create, VM: vmOf("1", true, 1, false), Call: 10, Return: 30}, {Verb: client.Get, Call: 10, Return: 30},
		}},
	} {
		if f := checkHistory(t, c.ops...); (f == nil) != c.ok {
			t.Errorf("%s: %v", c.what, f)
		}
	}
}
