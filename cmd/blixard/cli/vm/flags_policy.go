package vm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// PolicyFlags are the part of [SpecFlags] that decides when and where a VM runs, and when it is backed up.
type PolicyFlags struct {
	Restart     string            `placeholder:"POLICY" help:"Restart the VM after its end: no, on-failure[:COUNT] or always."`
	Rm          *bool             `help:"Delete the VM when it ends or is stopped."`
	StopTimeout *stopTimeout      `placeholder:"TIME" help:"Time to shut down before the VM is killed, in seconds or such as 2m."`
	OnUpdate    string            `placeholder:"WHAT" help:"When an update takes effect: next-start or restart (default next-start)."`
	OnHostLoss  string            `placeholder:"WHAT" help:"${spec_on_host_loss_help}"`
	Lease       *time.Duration    `placeholder:"TIME" help:"How long the VM keeps running on a host that is cut off from the cluster (default: the cluster's lease)."`
	OnLeaseEnd  string            `placeholder:"WHAT" help:"${spec_on_lease_end_help}"`
	Require     map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label that the host must have. Repeatable."`
	Priority    *int32            `placeholder:"N" help:"Priority from -1000 to 1000. VMs with a higher one are placed first (default 0)."`
	Backup      *string           `placeholder:"WHEN" help:"Schedule of backups: off, default, hourly, 03:00, 'sun 03:00' or 'every 6h'."`

	BackupExclude []string `sep:"none" placeholder:"PATH" help:"Mount point or source of a share that backups leave out. Repeatable. An update replaces the list, and '' empties it."`
	ScratchVolume []string `sep:"none" placeholder:"IMAGE" help:"New volume of a NixOS VM that is empty at each boot. Repeatable. An update replaces the list, and '' empties it."`
}

// stopTimeout is a duration. As in Docker, a number without a unit counts seconds.
type stopTimeout time.Duration

// UnmarshalText implements [encoding.TextUnmarshaler].
func (t *stopTimeout) UnmarshalText(text []byte) error {
	withUnit := string(text)
	if _, err := strconv.Atoi(withUnit); err == nil {
		withUnit += "s"
	}
	duration, err := time.ParseDuration(withUnit)
	if err != nil || duration < 0 {
		return fmt.Errorf("%q is neither a number of seconds nor a duration such as 2m", text)
	}

	*t = stopTimeout(max(duration, time.Millisecond)) // in a spec, 0 selects the default
	return nil
}

func (f *SpecFlags) applyPolicies(d *draft.VM) error {
	spec := d.Spec
	spec.Require = mergeMaps(spec.Require, f.Require)
	draft.SetIfGiven(&spec.Priority, f.Priority)
	draft.SetIfGiven(&spec.DeleteAfterEnd, f.Rm)
	setDuration(&spec.Lease, f.Lease)
	setDuration(&spec.StopGrace, (*time.Duration)(f.StopTimeout))

	if err := draft.BackupFlag(&spec.Backup, f.Backup); err != nil {
		return err
	}
	replaceIfGiven(&spec.BackupExclude, f.BackupExclude)
	replaceIfGiven(&spec.ScratchVolumes, f.ScratchVolume)
	if err := f.applyRestart(spec); err != nil {
		return err
	}
	if err := f.checkRmOfUpdate(d); err != nil {
		return err
	}
	if err := f.applyOnHostLoss(d); err != nil {
		return err
	}
	if err := draft.EnumFlag(&spec.OnLeaseEnd, "--on-lease-end", f.OnLeaseEnd); err != nil {
		return err
	}
	return draft.EnumFlag(&spec.OnUpdate, "--on-update", f.OnUpdate)
}

// replaceIfGiven replaces a list of a spec with the values of a repeatable flag. An empty value stands for none.
func replaceIfGiven(list *[]string, values []string) {
	if len(values) > 0 {
		*list = slices.DeleteFunc(slices.Clone(values), func(value string) bool { return value == "" })
	}
}

// dockerPolicies has the restart policies of a spec for Docker's names. A stopped VM always stays stopped.
var dockerPolicies = map[string]string{"no": "never", "unless-stopped": "always"}

// applyRestart applies --restart POLICY[:COUNT]. --rm implies the policy no.
func (f *PolicyFlags) applyRestart(spec *blixardv1.VMSpec) error {
	policy, count, hasCount := strings.Cut(f.Restart, ":")
	if translated, ok := dockerPolicies[policy]; ok {
		policy = translated
	}
	if hasCount && policy != "on-failure" {
		return failure.Usagef("--restart %s: only on-failure has a count, as in on-failure:3", f.Restart)
	}

	if valueOf(f.Rm) {
		if policy != "" && policy != "never" {
			return failure.Usagef("--rm can't be combined with --restart %s", f.Restart)
		}
		policy = "never"
	}
	if policy == "" {
		return nil
	}

	spec.MaxRestarts = 0
	if hasCount {
		n, err := strconv.ParseUint(count, 10, 32)
		if err != nil {
			return failure.Usagef("--restart %s: the count %q is not a number of restarts, as in on-failure:3", f.Restart, count)
		}
		spec.MaxRestarts = uint32(n)
	}
	return draft.EnumFlag(&spec.RestartPolicy, "--restart", policy)
}

// checkRmOfUpdate rejects an update in which --rm or --restart contradicts the VM's value of the other flag.
func (f *PolicyFlags) checkRmOfUpdate(d *draft.VM) error {
	const never = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	if d.Existing == nil || !d.Spec.DeleteAfterEnd {
		return nil
	}

	hasOnlyRm := f.Rm != nil && f.Restart == ""
	if hasOnlyRm && d.Existing.GetSpec().GetRestartPolicy() != never {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--rm can't be combined with the restart policy of " + d.Name,
			Next: "add --restart no; the VM is then deleted at its next end or stop",
		}
	}
	if f.Restart != "" && d.Spec.RestartPolicy != never {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--restart " + f.Restart + " can't be combined with the --rm of " + d.Name,
			Next: "add --rm=false",
		}
	}
	return nil
}

func (f *SpecFlags) applyOnHostLoss(d *draft.VM) error {
	spec := d.Spec
	if f.OnHostLoss != "" {
		return draft.EnumFlag(&spec.OnHostLoss, "--on-host-loss", f.OnHostLoss)
	}

	addsMounts := len(f.Volume)+len(f.VolumesFrom)+len(f.Share) > 0
	addsDisks := spec.GetBoot() != nil && len(bootspec.OwnDisks(spec)) > len(bootspec.OwnDisks(d.Existing.GetSpec()))
	endsRm := d.Existing.GetSpec().GetDeleteAfterEnd() && !spec.DeleteAfterEnd
	hasNewData := addsMounts || addsDisks || endsRm

	// The volumes of an image override replace, and the disks stay persistent even if this update detaches them.
	hadReplace := d.Existing.GetSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	isOverridden := hadReplace && d.Existing.GetEffectiveSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT

	if hasNewData || isOverridden || spec.Copies > 1 {
		// The policy replace was chosen before the VM had these data, and could lose them.
		if spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
			spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
		}
		return nil
	}

	// The writable layer is deleted with the VM anyway, so it is not worth the wait for a lost host.
	isNewContainer := d.Existing == nil && spec.GetImage() != nil
	isDisposable := spec.DeleteAfterEnd && len(f.Set) == 0 // --set may add volumes
	if isNewContainer && isDisposable {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	}
	return nil
}
