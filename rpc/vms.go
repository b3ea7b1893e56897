package rpc

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// vms finds and checks VMs for the services.
type vms struct{ *Server }

// validateSpec rejects a spec before it is proposed, with the checks of Apply and with
// Config.CheckVM.
func (s vms) validateSpec(ctx context.Context, name string, spec *logv1.VMSpec) error {
	if err := refusalError(vmspec.ValidateVM(name, spec)); err != nil || s.cfg.CheckVM == nil {
		return err
	}
	if err := require(ctx, cluster.ReachHost); err != nil && cluster.ReachesHost(spec) { // before Nix reads it
		return err
	}
	return s.cfg.CheckVM(ctx, spec)
}

func (s vms) findVM(ctx context.Context, name string, stale bool) (*cluster.One, error) {
	if err := refusalError(vmspec.ValidateName(name)); err != nil {
		return nil, err
	}
	if err := s.checkMember(); err != nil {
		return nil, err
	}
	one, err := s.cfg.Backend.One(ctx, name, stale)
	if err == nil && one.VM == nil {
		err = notFound(text.VMNotFound, name)
	}
	return one, err
}
