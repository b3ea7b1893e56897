package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *VMCreateCmd) Run(t *terminal, s *session) error {
	drafts, err := c.readDrafts(t)
	if err != nil {
		return err
	}
	byName, names, err := draftsByName(drafts)
	if err != nil {
		return err
	}
	for _, d := range drafts {
		if err := s.pullMissingImage(d); err != nil {
			return err
		}
	}
	prepare := func(name string) error { return s.prepareDraft(byName[name]) }
	create := func(id, name string) (vmResponse, error) { return s.createVM(id, byName[name], c.ValidateOnly) }
	if c.ValidateOnly {
		return s.validateVMs("created", names, prepare, create)
	}
	return s.changeVMs("create", names, prepare, create, untilConditions(vmStarted))
}

// createVM creates the VM of a draft whose files are in the cluster.
func (s *session) createVM(requestID string, d *draft, validateOnly bool) (vmResponse, error) {
	spec, err := d.publicSpec()
	if err != nil {
		return nil, err
	}
	return s.API.VM.CreateVM(s.ctx, &blixardv1.CreateVMRequest{
		RequestId: requestID, Name: d.name, Labels: d.spec.Labels, Spec: spec, TakeOver: d.takeOver, ValidateOnly: validateOnly})
}

func (c *VMCreateCmd) readDrafts(t *terminal) ([]*draft, error) {
	if len(c.File) == 0 {
		d, err := c.draftFromFlags()
		return []*draft{d}, err
	}
	alone := VMCreateCmd{File: c.File, ValidateOnly: c.ValidateOnly}
	if !reflect.DeepEqual(alone, *c) {
		return nil, failure.Usagef("-f contains the whole VM, and can't be combined with a name or other flags")
	}
	return readAllSpecs(c.File, t)
}

func readAllSpecs(files []string, t *terminal) (all []*draft, err error) {
	for _, f := range files {
		d, err := readSpecs(f, t.in)
		if err != nil {
			return nil, err
		}
		all = append(all, d...)
	}
	return all, nil
}

// draftsByName returns drafts by their names, and the names in their order.
func draftsByName(drafts []*draft) (byName map[string]*draft, names []string, err error) {
	byName = map[string]*draft{}
	for _, d := range drafts {
		if byName[d.name] != nil {
			return nil, nil, failure.Usagef("VM %s is described twice", d.name)
		}
		byName[d.name] = d
		names = append(names, d.name)
	}
	return byName, names, nil
}

// validateVMs has the cluster check the changes of VMs, without making them.
func (s *session) validateVMs(what string, names []string, prepare func(name string) error, ask vmChange) error {
	return s.changeEach(names, func(name string) error {
		if err := prepare(name); err != nil {
			return err
		}
		return s.runChange(func(id string) error {
			r, err := ask(id, name)
			if err != nil {
				return err
			}
			return s.showValid(r, what)
		})
	})
}

// showValid prints the result of --validate-only, where the VM has no status to show.
func (s *session) showValid(vm *blixardv1.VM, done string) error {
	if s.g.Output == "table" || s.g.Output == "wide" {
		_, err := fmt.Fprintf(s.out, "VM %s is valid; nothing was %s\n", vm.GetName(), done)
		return err
	}
	return s.showVM(vm)
}

// showVM prints one VM with its standard notes and those in more.
func (s *session) showVM(vm *blixardv1.VM, more ...string) error {
	return s.printResult(s.g, vm, func() table { return vmDetails(vm, more...) })
}

// vmDetails returns a table of one VM with notes.
func vmDetails(vm *blixardv1.VM, more ...string) table {
	t := vmTable([]*blixardv1.VM{vm}, time.Now())
	t.notes = slices.Concat(statusNotes(vm), more, memoryNotes(vm), buildNotes(vm), networkNotes(vm), volumeNotes(vm), deviceNotes(vm))
	return t
}

func (s *session) getVM(name string) (*blixardv1.VM, error) {
	r, err := s.API.VM.GetVM(s.ctx, &blixardv1.GetVMRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return r, nil
}

func (c *VMGetCmd) Run(s *session) error {
	r, err := s.API.VM.GetVM(s.ctx, &blixardv1.GetVMRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	if c.Spec {
		return s.printSpecFile(r)
	}
	return s.showVM(r, warmNotes(r)...)
}

// printSpecFile prints a VM as a file for 'vm create -f' and 'vm update -f'.
func (s *session) printSpecFile(vm *blixardv1.VM) error {
	d, err := draftOf(vm)
	if err != nil {
		return err
	}
	b, err := marshalOutput("yaml", d.spec)
	if err == nil {
		_, err = fmt.Fprintf(s.out, "name: %s\n%s", d.name, b)
	}
	return err
}

func (c *VMListCmd) Run(g *Globals, ctx *runContext, s *session) error {
	if c.Watch {
		return c.watchVMs(ctx, s)
	}
	all, err := s.listVMs(c.Label, c.Stale)
	if err != nil {
		return err
	}
	return s.printResult(g, all, func() table { return vmTable(all.GetVms(), time.Now()) })
}

// listVMs returns all pages of a list.
func (s *session) listVMs(labels map[string]string, stale bool) (*blixardv1.ListVMsResponse, error) {
	return fetchAllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return s.API.VM.ListVMs(s.ctx, &blixardv1.ListVMsRequest{PageToken: token, Stale: stale, Labels: labels})
	})
}

func (c *VMStartCmd) Run(g *Globals, t *terminal, s *session) error {
	if len(c.NewDisks) > 0 {
		if err := t.confirm(g, fmt.Sprintf("Give up %s of %s, and start with new disks?", strings.Join(c.NewDisks, ", "), strings.Join(c.Names, ", "))); err != nil {
			return err
		}
	}
	return s.changeVMs("start", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.StartVM(s.ctx, &blixardv1.StartVMRequest{RequestId: id, Name: name, NewDisks: c.NewDisks})
	}, untilConditions(vmStarted))
}

func (c *VMStopCmd) Run(s *session) error {
	return s.changeVMs("stop", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.StopVM(s.ctx, &blixardv1.StopVMRequest{RequestId: id, Name: name})
	}, untilConditions(vmStopped))
}

func (c *VMRestartCmd) Run(s *session) error {
	return s.changeVMs("restart", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.RestartVM(s.ctx, &blixardv1.RestartVMRequest{RequestId: id, Name: name})
	}, untilConditions(vmStarted))
}

func (c *VMPauseCmd) Run(s *session) error {
	return s.changeVMs("pause", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.PauseVM(s.ctx, &blixardv1.PauseVMRequest{RequestId: id, Name: name})
	}, untilConditions(vmPaused))
}

func (c *VMResumeCmd) Run(s *session) error {
	return s.changeVMs("resume", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.ResumeVM(s.ctx, &blixardv1.ResumeVMRequest{RequestId: id, Name: name})
	}, untilConditions(vmStarted))
}

func (c *VMDeleteCmd) Run(g *Globals, t *terminal, s *session) error {
	switch {
	case len(c.Label) > 0 && (len(c.Names) > 0 || c.UID != ""):
		return failure.Usagef("--label cannot be combined with names or --uid")
	case len(c.Label) == 0 && len(c.Names) == 0:
		return failure.Usagef("want the names of VMs, or --label KEY=VALUE")
	case c.UID != "" && len(c.Names) > 1:
		return failure.Usagef("--uid requires exactly one name")
	}
	uids := map[string]string{} // a name may pass to another VM during the prompt
	if len(c.Label) > 0 {
		list, err := s.listVMs(c.Label, false)
		if err != nil {
			return err
		}
		for _, vm := range list.GetVms() {
			c.Names = append(c.Names, vm.GetName())
			uids[vm.GetName()] = vm.GetUid()
		}
		if len(c.Names) == 0 {
			fmt.Fprintln(t.err, "No VM has these labels.")
			return nil
		}
		if t.isInteractive() && !g.Yes {
			fmt.Fprintln(t.err, strings.Join(c.Names, " "))
		}
	}
	what := "Delete VM " + c.Names[0] + " and its disks?"
	if k := len(c.Names); k > 1 {
		what = fmt.Sprintf("Delete %d VMs and their disks?", k)
	}
	if err := t.confirm(g, what); err != nil {
		return err
	}
	return s.changeAll(c.Names, nil, func(id, name string) (*acceptedChange, error) {
		r, err := s.API.VM.DeleteVM(s.ctx, &blixardv1.DeleteVMRequest{RequestId: id, Name: name, Uid: cmp.Or(c.UID, uids[name]), DeleteVolumes: c.Volumes})
		if err != nil {
			return nil, err
		}
		w := s.vmWait("delete", r, vmDeleted)
		return &acceptedChange{wait: &w.wait, show: func() commandOutput {
			if w.ended && (g.Output == "table" || g.Output == "wide") {
				return commandOutput{text: fmt.Sprintf("VM %s is deleted\n", name) + deletedVMVolumesText(r, c.Volumes)}
			}
			return vmResult(r, len(c.Names) > 1)
		}}, nil
	})
}

func (c *VMLogsCmd) Run(t *terminal, ctx *runContext, s *session) error {
	req := &blixardv1.StreamVMLogsRequest{Name: c.Name, Follow: c.Follow, TailBytes: c.Tail, Build: c.Build}
	if c.Follow {
		return s.followLogs(ctx, req)
	}
	return s.copyLog(s.ctx, filterEscapes(t.out, colorEscapes), req)
}

// followLogs prints a log until it ends, or ctx does.
func (s *session) followLogs(ctx context.Context, req *blixardv1.StreamVMLogsRequest) error {
	out := filterEscapes(s.out, colorEscapes)
	err := s.FollowLogs(ctx, req, func(m *blixardv1.StreamVMLogsResponse) error { return writeLogPiece(out, req, m) })
	if ctx.Err() != nil {
		return errors.Join(ctx.Err(), err)
	}
	return err
}

func (c *VMExplainCmd) Run(g *Globals, t *terminal, s *session) error {
	r, err := s.API.VM.ExplainVM(s.ctx, &blixardv1.ExplainVMRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	if g.Output == "table" || g.Output == "wide" {
		vm, err := s.API.VM.GetVM(s.ctx, &blixardv1.GetVMRequest{Name: c.Name, Stale: c.Stale})
		if err != nil {
			return err
		}
		fmt.Fprintf(t.out, "%s\n", oneLine(r.GetSummary()))
		for _, n := range statusNotes(vm) {
			n = strings.TrimSuffix(n, "; 'blixard vm explain "+c.Name+"' shows the reason") // don't recommend the running command
			fmt.Fprintf(t.out, "%s: %s\n", phaseText(vm), oneLine(strings.TrimPrefix(n, phaseText(vm)+": ")))
		}
		fmt.Fprintln(t.out)
	}
	return s.printResult(g, r, func() table { return verdictTable(r.GetVerdicts()) })
}
