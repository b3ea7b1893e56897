package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// InspectCmd is 'blixard inspect'.
type InspectCmd struct {
	Names  []string `arg:"" name:"name" help:"Names of VMs, images or volumes." predictor:"vm"`
	Format string   `short:"f" placeholder:"TEMPLATE" help:"Go template with Docker's fields, such as '{{.State.Status}}' (default: JSON)."`
	Type   string   `enum:",container,image,volume" default:"" placeholder:"TYPE" help:"Look only for a container, an image or a volume."`
}

func (c *InspectCmd) Run(s *session.Session) error {
	finders := map[string]func(name string) (any, error){
		"container": func(name string) (any, error) { return docker.InspectVM(s, name) },
		"image":     func(name string) (any, error) { return docker.InspectImage(s, name) },
		"volume":    func(name string) (any, error) { return docker.InspectVolume(s, name) },
	}
	return docker.Inspect(s, c.Names, c.Format, func(name string) (any, error) {
		if c.Type != "" {
			return finders[c.Type](name)
		}
		for _, kind := range []string{"container", "image", "volume"} {
			object, err := finders[kind](name)
			if code := connect.CodeOf(err); code != connect.CodeNotFound && code != connect.CodeInvalidArgument {
				return object, err
			}
		}
		return nil, &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("no VM, image or volume has the name %q", name), Next: "blixard ps -a"}
	})
}

// PortCmd is 'blixard port'.
type PortCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
	Port string `arg:"" optional:"" help:"Port of the guest, such as 80 or 53/udp (default: all)."`
}

func (c *PortCmd) Run(s *session.Session) error {
	vm, err := s.GetVM(c.Name)
	if err != nil {
		return err
	}
	var lines strings.Builder
	for _, p := range docker.OpenPorts(vm) {
		host := specfile.FormatHostPorts(&blixardv1.PortForward{Address: p.Address, HostPort: p.Host})
		if c.Port == "" {
			fmt.Fprintln(&lines, p.Guest, "->", host)
		} else if p.Guest == c.Port || p.Guest == c.Port+"/tcp" {
			fmt.Fprintln(&lines, host)
		}
	}
	if c.Port != "" && lines.Len() == 0 {
		return &failure.Failure{Code: failure.ExitNotFound, What: "the VM " + c.Name + " does not publish the port " + c.Port, Next: "blixard port " + c.Name}
	}
	return s.PrintText(vm, vm.Name, lines.String())
}

// WaitCmd is 'blixard wait'.
type WaitCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *WaitCmd) Run(s *session.Session) error {
	ctx := s.CommandContext() // a program may run for any time
	if s.Flags.Timeout != nil {
		ctx = s.Context()
	}
	before, err := s.API.Cluster.GetRevision(s.Context(), &blixardv1.GetRevisionRequest{})
	if err != nil {
		return err
	}
	// All VMs are read first, because a VM with --rm may disappear during the wait for another.
	vms := map[string]*blixardv1.VM{}
	for _, name := range c.Names {
		vms[name], err = s.API.VM.GetVM(s.Context(), &blixardv1.GetVMRequest{Name: name})
		if code := connect.CodeOf(err); err != nil && code != connect.CodeNotFound && code != connect.CodeInvalidArgument {
			return err
		}
	}
	return s.ForEachName(c.Names, func(name string) error {
		vm := vms[name]
		if vm == nil {
			return &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("the VM %q does not exist", name), Next: "blixard ps -a"}
		}
		code, err := awaitExit(ctx, s, vm, max(before.Revision, vm.Revision))
		if now, _ := s.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name}); err == nil && now.GetStatus().GetFinished() {
			// The next command may need its ports and volumes. The code is right even if the VM is started or deleted meanwhile.
			request := &blixardv1.WaitVMRequest{Name: name, Uid: now.Uid, Condition: session.VMStopped, Timeout: durationpb.New(5 * time.Second)}
			_, _ = s.API.VM.WaitVM(ctx, request)
		}
		if err == nil {
			_, err = fmt.Fprintln(s.Out, code)
		}
		return err
	})
}

// awaitExit returns the exit code of the run that a VM has at a revision.
func awaitExit(ctx context.Context, s *session.Session, vm *blixardv1.VM, revision uint64) (code int32, _ error) {
	const killed = 128 + int32(syscall.SIGKILL)
	var start uint32 // that has been seen running
	hasExited := func(now *blixardv1.VM) bool {
		st := now.Status
		if start != 0 && st.StartCount > start { // the VM was restarted between two answers
			if st.LastFailure.GetStart() >= start {
				code = st.LastFailure.GetExitCode()
			}
			return true
		}
		if st.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING {
			start = st.StartCount
		}
		code = st.GetExitCode()
		return st.ExitCode != nil || docker.HasEnded(now)
	}
	if hasExited(vm) {
		return code, nil
	}
	exited := errors.New("exited")
	request := &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Name: vm.Name, Revision: revision}
	err := s.FollowResources(ctx, request, func(step *blixardv1.WatchResponse) error {
		for _, r := range step.Removed {
			if r.Uid == vm.Uid {
				code = *cmp.Or(r.ExitCode, new(killed))
				return exited
			}
		}
		if slices.ContainsFunc(step.Vms, hasExited) {
			return exited
		}
		return nil
	})
	if err != exited {
		return 0, err
	}
	return code, nil
}
