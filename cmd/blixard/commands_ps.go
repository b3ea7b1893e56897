package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *PsCmd) Run(g *Globals, s *session) error {
	list, err := s.listVMs(nil, false)
	if err != nil {
		return err
	}
	if !c.All {
		list.Vms = slices.DeleteFunc(list.Vms, hasEnded)
	}
	if c.Quiet {
		g.Output = "name"
	}
	return s.printResult(g, list, func() table {
		t := table{head: []string{"NAME", "IMAGE", "COMMAND", "STATUS", "PORTS", "NODE", "AGE"}}
		for _, vm := range list.Vms {
			spec := vm.GetEffectiveSpec()
			command := strings.Join(slices.Concat(spec.GetBoot().GetProgram().GetArgv(), spec.GetProcess().GetArgv()), " ")
			if g.Output != "wide" {
				command = daemon.Shorten(command, 24)
			}
			t.names = append(t.names, vm.GetName())
			t.rows = append(t.rows, []string{vm.GetName(), vm.GetSpec().GetImage().GetReference(), oneLine(command),
				programStatus(vm), publishedPorts(spec), vm.GetStatus().GetNode(), ageText(vm.GetCreateTime(), time.Now())})
		}
		return t
	})
}

// hasEnded reports whether a VM does not run, and does not start without a command.
func hasEnded(vm *blixardv1.VM) bool {
	policy := vm.GetEffectiveSpec().GetRestartPolicy()
	switch vm.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_STOPPED:
		return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_STOPPED || policy != blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	case blixardv1.VMPhase_VM_PHASE_FAILED:
		return policy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	}
	return false
}

func programStatus(vm *blixardv1.VM) string {
	if st := vm.GetStatus(); hasEnded(vm) && st.ExitCode != nil {
		return fmt.Sprintf("Exited (%d)", st.GetExitCode())
	}
	return phaseText(vm)
}

func publishedPorts(spec *blixardv1.VMSpec) string {
	var ports []string
	for _, i := range spec.GetInterfaces() {
		for _, p := range i.GetPorts() {
			protocol := kebabCase(cmp.Or(p.Protocol, blixardv1.Protocol_PROTOCOL_TCP).String(), "PROTOCOL_")
			ports = append(ports, fmt.Sprintf("%s:%d->%d/%s", cmp.Or(p.Address, "0.0.0.0"), p.HostPort, p.GuestPort, protocol))
		}
	}
	return strings.Join(ports, ", ")
}

func (c *RmCmd) Run(g *Globals, s *session) error {
	if g.Output == defaultOutput {
		g.Output = "name"
	}
	found := map[string]*blixardv1.VM{}
	return s.changeVMs("delete", c.Names, func(name string) (err error) {
		if found[name], err = s.getVM(name); err == nil && !c.Force && !hasEnded(found[name]) {
			return &failure.Failure{Code: failure.ExitConflict, What: "the VM " + name + " has not ended", Next: fmt.Sprintf("run 'blixard stop %s' first, or 'blixard rm -f %[1]s'", name)}
		}
		return err
	}, func(id, name string) (vmResponse, error) {
		return s.API.VM.DeleteVM(s.ctx, &blixardv1.DeleteVMRequest{RequestId: id, Name: name, Uid: found[name].GetUid()})
	}, untilConditions(vmDeleted))
}

func (c *LogsCmd) Run(s *session) error {
	var log bytes.Buffer // a host keeps only some MiB of a log
	req, out := &blixardv1.StreamVMLogsRequest{Name: c.Name}, filterEscapes(s.out, colorEscapes)
	if err := s.copyLog(s.ctx, &log, req); err != nil {
		return err
	}
	lines := slices.Collect(bytes.Lines(log.Bytes()))
	if c.Tail != nil && *c.Tail < uint(len(lines)) {
		lines = lines[len(lines)-int(*c.Tail):]
	}
	if _, err := out.Write(bytes.Join(lines, nil)); err != nil || !c.Follow {
		return err
	}
	running, ended := context.WithCancel(s.parent)
	defer ended()
	go func() {
		for ; running.Err() == nil; time.Sleep(time.Second) { // WaitVM fails at once for a VM that always restarts
			if _, err := s.WaitVM(running, &blixardv1.WaitVMRequest{Name: c.Name, Condition: vmStopped}); err == nil {
				ended()
			}
		}
	}()
	err := s.FollowLogs(running, req, func(m *blixardv1.StreamVMLogsResponse) error { return writeLogPiece(out, req, m) })
	if running.Err() == nil || s.parent.Err() != nil {
		return cmp.Or(s.parent.Err(), err)
	}
	if err := s.copyLog(s.parent, out, req); connect.CodeOf(err) != connect.CodeNotFound { // the last output
		return err
	}
	return nil
}

// copyLog writes the existing part of a log, and moves the position of the request to its end.
func (s *session) copyLog(ctx context.Context, w io.Writer, req *blixardv1.StreamVMLogsRequest) error {
	stream, err := s.API.VM.StreamVMLogs(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for err == nil && stream.Receive() {
		err = writeLogPiece(w, req, stream.Msg())
	}
	return cmp.Or(err, stream.Err())
}

func writeLogPiece(w io.Writer, req *blixardv1.StreamVMLogsRequest, m *blixardv1.StreamVMLogsResponse) error {
	req.Position = cmp.Or(m.Position, req.Position)
	_, err := w.Write(m.Data)
	return err
}
