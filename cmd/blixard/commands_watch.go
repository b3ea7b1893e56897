package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Commands that follow the cluster print each change as it arrives, in fixed-width columns or as one
// JSON document per line.

// errShown ends a watch without --follow after the existing events.
var errShown = errors.New("all is shown")

func (c *EventsCmd) Run(ctx *runContext, s *session) error {
	revision, from, err := c.parseSince(time.Now())
	if err != nil {
		return err
	}
	w, err := newWatch(s)
	if err != nil {
		return err
	}
	use := w.ctx
	if c.Follow {
		use = ctx
	}
	shown := 0
	err = w.followChanges(use, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_EVENT}, Name: c.VM, Node: c.Node, Revision: revision}, func(step *blixardv1.WatchResponse, since uint64) error {
		for _, e := range step.Events {
			if e.GetTime().AsTime().UnixNano() < from || e.Revision <= since {
				continue
			}
			if err := w.printLine(e, eventLine(e)); err != nil {
				return err
			}
			shown++
		}
		if !c.Follow {
			return errShown
		}
		return nil
	})
	if errors.Is(err, errShown) {
		if shown == 0 && c.VM != "" {
			return w.explainNoEvents(c.VM)
		}
		return nil
	}
	return err
}

// parseSince returns the revision and the time (in Unix nanoseconds) after which events are
// shown: --since is a revision or a period.
func (c *EventsCmd) parseSince(now time.Time) (revision uint64, from int64, err error) {
	if c.Since == "" {
		return 0, 0, nil
	}
	if revision, err := strconv.ParseUint(c.Since, 10, 64); err == nil {
		return revision, 0, nil
	}
	period, err := time.ParseDuration(c.Since)
	if err != nil || period <= 0 {
		return 0, 0, failure.Usagef("--since %s is neither a revision nor a period: want 4711, 90s or 1h", c.Since)
	}
	return 0, now.Add(-period).UnixNano(), nil
}

// explainNoEvents prints that a VM has no matching events, or returns an error if the VM does not
// exist.
func (w *watch) explainNoEvents(name string) error {
	_, err := w.getVM(name)
	if err == nil {
		fmt.Fprintf(w.err, "No such events of %s are stored.\n", name)
	}
	return err
}

func eventLine(e *blixardv1.Event) string {
	about := e.GetVm()
	if n := e.GetNode(); n != "" && about != "" {
		about += " on " + n
	} else if n != "" {
		about = n
	}
	who := ""
	if p := e.GetPrincipal(); p != "" {
		who = "  (" + p + ")"
	}
	return fmt.Sprintf("%s  %6d  %-16s  %-20s  %s%s", e.GetTime().AsTime().Local().Format("2006-01-02 15:04:05"),
		e.GetRevision(), e.GetType(), about, e.GetMessage(), who)
}

// watchVMs prints VMs as they change, until the user interrupts it.
func (c *VMListCmd) watchVMs(ctx *runContext, s *session) error {
	if c.Stale {
		return failure.Usagef("--watch cannot be combined with --stale")
	}
	w, err := newWatch(s)
	if err != nil {
		return err
	}
	vms := map[string]string{} // names by uid
	return w.followChanges(ctx, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Labels: c.Label}, func(step *blixardv1.WatchResponse, since uint64) error {
		if since != 0 { // the step has every VM that exists
			for _, uid := range slices.Sorted(maps.Keys(vms)) {
				if !slices.ContainsFunc(step.Vms, func(vm *blixardv1.VM) bool { return vm.Uid == uid }) {
					step.Removed = append(step.Removed, &blixardv1.Removal{Kind: blixardv1.Kind_KIND_VM, Name: vms[uid], Uid: uid})
				}
			}
		}
		for _, r := range step.Removed {
			if vms[r.Uid] == "" && len(c.Label) > 0 { // removals are not filtered by labels
				continue
			}
			delete(vms, r.Uid)
			if err := w.printLine(r, vmLine(r.Name, "", "Gone", "")); err != nil {
				return err
			}
		}
		for _, vm := range step.Vms {
			vms[vm.Uid] = vm.Name
			note := ""
			if notes := statusNotes(vm); len(notes) > 0 {
				note = notes[0]
			}
			if err := w.printLine(vm, vmLine(vm.Name, vm.GetStatus().GetNode(), phaseText(vm), note)); err != nil {
				return err
			}
		}
		return nil
	})
}

func vmLine(name, node, phase, note string) string {
	if node == "" {
		node = "-"
	}
	return fmt.Sprintf("%s  %-20s  %-12s  %-11s  %s", time.Now().Format("15:04:05.000"), name, node, phase, note)
}

// watch is a session that prints a line at a time.
type watch struct {
	*session
	json *json.Encoder
}

func newWatch(s *session) (*watch, error) {
	w := &watch{session: s}
	switch s.g.Output {
	case "json":
		w.json = json.NewEncoder(s.out)
	case "table", "wide":
	default:
		return nil, failure.Usagef("-o %s is not supported here: use table or json", s.g.Output)
	}
	return w, nil
}

// followChanges is like Client.FollowResources, but starts over if the cluster has compacted changes
// during an interruption. The next step then contains all resources, and since is the last revision
// shown before. Otherwise, since is 0.
func (w *watch) followChanges(ctx context.Context, req *blixardv1.WatchRequest, f func(step *blixardv1.WatchResponse, since uint64) error) error {
	shown, since := uint64(0), uint64(0)
	for {
		err := w.FollowResources(ctx, req, func(step *blixardv1.WatchResponse) error {
			err := f(step, since)
			shown, since = step.Revision, 0
			return err
		})
		if shown == 0 || connect.CodeOf(err) != connect.CodeOutOfRange { // ERROR_CODE_COMPACTED
			return err
		}
		fmt.Fprintln(w.err, "Some changes during the interruption are not shown: the cluster doesn't keep them any more.")
		req.Revision, since = 0, shown
	}
}

func (w *watch) printLine(m proto.Message, text string) error {
	if w.json == nil {
		_, err := fmt.Fprintln(w.out, oneLine(text))
		return err
	}
	b, err := marshalOutput("json", m)
	if err != nil {
		return err
	}
	return w.json.Encode(json.RawMessage(b))
}
