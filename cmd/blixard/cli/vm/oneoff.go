package vm

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const oneOffDefault = "The VM is a one-off, which does not start again after an interruption, " +
	"unless it has another restart policy, --copies, --on-host-loss, a published port or a domain."

// describesService reports whether the flags, which have been applied to spec, show that the VM is meant to keep running.
func (f *SpecFlags) describesService(spec *blixardv1.VMSpec) bool {
	adds := func(values []string) bool { return len(values) > 0 && !slices.Contains(values, none) }

	restarts := spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	outlivesHost := f.Copies != nil || f.OnHostLoss != ""
	hasClients := adds(f.Publish) || f.PublishAll || adds(f.Domain)
	return restarts || outlivesHost || hasClients
}

// setsOneOff reports whether --set decides about the field, so that no default applies.
func (f *SpecFlags) setsOneOff() bool {
	return slices.ContainsFunc(f.Set, func(assignment string) bool { return strings.HasPrefix(assignment, "one_off=") })
}

// dropUnsupportedOneOff removes the default of a one-off from a new VM while the cluster version is too low for it.
// The cluster refuses a one-off that --set has asked for.
func (f *SpecFlags) dropUnsupportedOneOff(cli *cmdclient.Client, d *draft.VM) error {
	if !d.Spec.OneOff || f.setsOneOff() {
		return nil
	}

	settings, err := cli.API.Cluster.GetSettings(cli.Context(), &blixardv1.GetSettingsRequest{})
	if err != nil {
		return err
	}
	d.Spec.OneOff = settings.ClusterVersion >= vmspec.OneOffClusterVersion
	return nil
}
