package hosttest

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Each sequence violates the contract in its last step, with its own message.
func TestContractReportsEachViolation(t *testing.T) {
	one := shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 1}
	two := shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 2}
	moved := shim.Instance{UID: "1-1", Generation: 1, Index: 9, Attempt: 1}
	start := vmm.Action{ID: 1, Verb: vmm.Start, Instance: one}
	receive := vmm.Action{ID: 1, Verb: vmm.Receive, Instance: one}
	done := func(id uint64) vmm.Observed { return vmm.Observed{Done: []vmm.Done{{Action: id, UID: "1-1"}}} }
	says := func(r vmm.Report) vmm.Observed { return vmm.Observed{Reports: []vmm.Report{r}} }
	lives := says(vmm.Report{Instance: one, Liveness: vmm.Alive, Ready: true})
	comes := func(i vmm.Incoming) vmm.Observed {
		return says(vmm.Report{Instance: one, Liveness: vmm.Alive, Incoming: i})
	}
	ended := func(reason vocab.VMReason) vmm.Observed {
		return says(vmm.Report{Instance: one, Liveness: vmm.Down, Exit: &vmm.Exit{Reason: reason}})
	}
	volumes := func(revision uint64, list ...*logv1.VolumeReport) vmm.Observed {
		return vmm.Observed{Volumes: &logv1.VolumeInventory{Revision: revision, Volumes: list}}
	}
	mount := start
	mount.Assignment = &logv1.Assignment{Volumes: []*logv1.VolumeConfig{{Volume: &logv1.DesiredVolume{Uid: "v"}}}}
	inventory := vmm.Observed{Inventory: true}
	type life struct{} // a restart of the daemon
	for want, story := range map[string][]any{
		"the inventory must come first":                     {done(1)},
		"and once":                                          {inventory, inventory},
		"not given in this life":                            {inventory, start, life{}, inventory, done(1)},
		"was answered already":                              {inventory, start, done(1), done(1)},
		"is one for 1-2":                                    {inventory, start, vmm.Observed{Done: []vmm.Done{{Action: 1, UID: "1-2"}}}},
		"is answered before Start (1)":                      {inventory, start, vmm.Action{ID: 2, Verb: vmm.Kill, Instance: one}, done(2)},
		"Start of 1-1 gave a runner":                        {inventory, start, vmm.Observed{Done: []vmm.Done{{Action: 1, UID: "1-1", Runner: &logv1.Runner{}}}}},
		"gave no image":                                     {inventory, start, done(1), lives, vmm.Action{ID: 2, Verb: vmm.Snapshot, Instance: one}, done(2)},
		"has an unknown result":                             {inventory, start, vmm.Observed{Done: []vmm.Done{{Action: 1, UID: "1-1", Unknown: true}}}},
		"without an order to run":                           {inventory, lives},
		"1-1@1.7#1 was dead already":                        {inventory, start, done(1), lives, vmm.Action{ID: 2, Verb: vmm.Kill, Instance: one}, done(2), lives},
		"1-1@1.7#1 is alive, and 1-1@1.7#1 was dead":        {inventory, start, done(1), ended("Exited"), life{}, inventory, lives},
		"has never run, and 1-1@1.7#1 was ready":            {inventory, start, done(1), lives, life{}, vmm.Observed{Inventory: true, Reports: []vmm.Report{{Instance: two, Liveness: vmm.Down, NeverRun: true}}}},
		"had ended by":                                      {inventory, start, done(1), ended("Exited"), ended("Crashed")},
		"is down, and yet":                                  {inventory, start, done(1), says(vmm.Report{Instance: one, Liveness: vmm.Down, Ready: true})},
		"is absent, and yet":                                {inventory, says(vmm.Report{Instance: one, Paused: true})},
		"was removed, nothing was ordered since":            {inventory, start, done(1), ended("Exited"), vmm.Action{ID: 2, Verb: vmm.Remove, Instance: one}, done(2), ended("Exited")},
		"was handed over by migration 9, and now by 0":      {inventory, start, done(1), lives, says(vmm.Report{Instance: one, Liveness: vmm.Alive, HandedOver: 9}), lives},
		"is ready, and coming () or handed over (9)":        {inventory, start, done(1), says(vmm.Report{Instance: one, Liveness: vmm.Alive, Ready: true, HandedOver: 9})},
		"was started, and waits for its guest":              {inventory, start, done(1), comes(vmm.Opening)},
		"without an order to take over":                     {inventory, receive, done(1), comes(vmm.Loaded), lives},
		`was "Listening", and is "Opening"`:                 {inventory, receive, done(1), comes(vmm.Listening), comes(vmm.Opening)},
		"was started with generation 0, spec 0, and now 0,": {inventory, start, done(1), lives, says(vmm.Report{Instance: one, Liveness: vmm.Alive, Ready: true, SpecGeneration: 2})},
		"had run of the restore at 5, and now of 0":         {inventory, start, done(1), says(vmm.Report{Instance: one, Liveness: vmm.Alive, Restored: 5}), lives},
		"or was not ordered":                                {inventory, volumes(4)},
		"revision 0, which is outdated":                     {inventory, vmm.Action{Verb: vmm.ReconcileVolumes, Revision: 4}, volumes(4), volumes(0)},
		"is absent without an error":                        {inventory, volumes(0, &logv1.VolumeReport{Uid: "v", Absent: true})},
		"without its volume v":                              {inventory, mount, volumes(0, &logv1.VolumeReport{Uid: "v", Arriving: true}), done(1)},
		"revision 4 are kept":                               {inventory, vmm.Observed{Kept: 4}},
		"the snapshot s is missing":                         {inventory, vmm.Action{Verb: vmm.KeepSnapshots, Keep: &vmm.KeepList{Revision: 4}}, vmm.Observed{Kept: 4, Missing: []string{"s"}}},
		"is carried out, and 1-1@1.7#1 is alive":            {inventory, start, done(1), lives, vmm.Action{ID: 2, Verb: vmm.Pause, Instance: two}, done(2)},
		"is started in the files of 1-1@1.7#1":              {inventory, start, done(1), ended("Exited"), vmm.Action{ID: 2, Verb: vmm.Start, Instance: moved}, done(2)},
		"are removed by an order for 1-1@1.9#1":             {inventory, start, done(1), ended("Exited"), vmm.Action{ID: 2, Verb: vmm.Remove, Instance: moved}, done(2)},
		"": { // no violation
			inventory, vmm.Action{ID: 1, Verb: vmm.Build, Instance: one}, vmm.Action{ID: 2, Verb: vmm.Receive, Instance: one}, done(2), done(1),
			comes(vmm.Opening), comes(vmm.Loaded), life{}, vmm.Observed{Inventory: true, Reports: comes(vmm.Opening).Reports}, comes(vmm.Loaded),
			vmm.Action{ID: 1, Verb: vmm.TakeOver, Instance: one}, lives, done(1), ended("Crashed"), ended("Crashed"),
			vmm.Action{ID: 2, Verb: vmm.Start, Instance: two}, done(2), says(vmm.Report{Instance: two, Liveness: vmm.Alive}),
			says(vmm.Report{Instance: two, Liveness: vmm.Alive, HandedOver: 9}), says(vmm.Report{Instance: two, Liveness: vmm.Down, HandedOver: 9}),
			vmm.Action{ID: 3, Verb: vmm.Remove, Instance: two}, done(3), says(vmm.Report{Instance: two}),
		},
	} {
		var c Contract
		c.Begins()
		var sent []string
		for i, step := range story {
			if len(sent) > 0 {
				t.Errorf("%q: told before its last step: %v", want, sent)
			}
			switch s := step.(type) {
			case life:
				c.Begins()
			case vmm.Action:
				c.Issued(s)
			case vmm.Observed:
				sent = c.Observed(s)
			}
			if i == len(story)-1 && ((want == "" && len(sent) > 0) || (want != "" && (len(sent) == 0 || !strings.Contains(sent[0], want)))) {
				t.Errorf("want %q, told %q", want, sent)
			}
		}
	}
}
