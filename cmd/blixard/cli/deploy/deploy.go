package deploy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// freshRead is the argument of a listing that must not be stale.
const freshRead = false

// Cmd is 'blixard deploy'.
type Cmd struct {
	Source  string   `arg:"" optional:"" help:"Directory, file, or reference of a flake; FLAKE#HOST selects the microvm.vms of one host (default: this directory)." predictor:"file"`
	File    []string `short:"f" sep:"none" placeholder:"FILE" help:"Compose file, spec file or flake.nix. Repeatable." predictor:"file"`
	Project string   `short:"p" placeholder:"NAME" help:"Name of the project (default: the name in the files or of the directory, or blixard.project of the flake)."`

	DryRun   bool `help:"Show the plan, and change no VM."`
	ExitCode bool `help:"With --dry-run: exit with 9 if the cluster differs from the source."`
	Backup   bool `help:"First back up the VMs with data that the deploy changes."`
	Prune    bool `aliases:"remove-orphans" help:"Delete the VMs of services that are no longer in the source."`
	Volumes  bool `help:"Also delete the project's unused volumes, and the disks of deleted VMs."`
	cmdclient.PurgeFlag

	Copies  *uint32           `placeholder:"N" help:"Number of hosts that keep the data of each service (default 2 on three machines)."`
	Require map[string]string `placeholder:"KEY=VALUE" help:"Label that the hosts of all VMs must have. Repeatable."`
	Only    []string          `placeholder:"NAME" help:"Deploy only this service, and leave the others as they are. Repeatable."`
	Skip    []string          `placeholder:"NAME" help:"Leave this service as it is. Repeatable."`

	DefaultMemory *specfile.MemoryRange `placeholder:"MIN-MAX" help:"Reservation and limit of compose services that set none (default 128m-2g)."`

	Pull        bool     `help:"Pull the images again, and follow moved tags."`
	Build       bool     `help:"Build the images, even if no input has changed or a registry has them."`
	Profile     []string `placeholder:"NAME" help:"Also deploy the services with this profile. Repeatable."`
	EnvFile     []string `sep:"none" placeholder:"FILE" help:"File with variables for the compose file (default .env). Repeatable." predictor:"file"`
	IgnoreEdits bool     `help:"Accept that the volumes of local directories lack your present edits."`
	AllowPath   []string `sep:"none" placeholder:"PATH" help:"Path outside the project's directory that the files may use. Repeatable." predictor:"file"`

	TakeOver  string   `placeholder:"NODE[:DIR]" help:"Start new NixOS VMs on this host, with the files of DIR/NAME (default /var/lib/microvms)."`
	Unshare   []string `sep:"none" placeholder:"PATH" help:"With --take-over: copy this share or image of the host into a disk. Repeatable."`
	BuildHere bool     `help:"Build the VMs of a flake on this machine, and send the hosts the results. With --dry-run, show what they change."`
	Nix       string   `env:"BLIXARD_NIX" placeholder:"FILE" help:"The program nix for a local flake, --build-here or the flags of Nix (default: found in PATH)." predictor:"file"`
	BootFlags
	cmdclient.ReuseFlag
	draft.NixFlags `group:"Flags of Nix, for a flake:"`

	// flakeHost is the part of the argument after a '#'.
	flakeHost string
	// down and rollback make the command a deletion or a rollback. With needsProject, these fail for an unknown project.
	down, rollback, needsProject bool
	// These are set by 'blixard compose'.
	keepsDirectories bool
	up               UpOptions
}

// BootFlags are the flags for the restart of NixOS guests.
type BootFlags struct {
	Reboot           bool          `help:"Restart each changed NixOS VM, even if it could switch without a reboot."`
	BootCheck        bool          `negatable:"" default:"true" help:"Wait until each NixOS guest has reached the default target of systemd."`
	BootTimeout      time.Duration `default:"5m" placeholder:"DURATION" help:"Time for the boot of one NixOS guest (default 5m)."`
	AllowFailedUnits bool          `help:"Continue if a NixOS guest boots with failed units."`
}

func (*Cmd) LocalNode() cmdclient.Demand { return cmdclient.Demand{Policy: cmdclient.StartAlways} }

// usesServices reports whether the command needs more of its source than the name.
func (c *Cmd) usesServices() bool { return !c.down && !c.rollback }

func (c *Cmd) checkFlags(flags *cmdclient.Flags) error {
	hasEmptyOnly := (c.Only != nil && len(c.Only) == 0) || slices.Contains(c.Only, "")
	skipsWanted := slices.ContainsFunc(c.Only, func(name string) bool { return slices.Contains(c.Skip, name) })
	deletes := c.down || c.Volumes || c.Prune

	switch {
	case flags.RequestID != "" || !flags.Wait:
		return failure.Usagef("the command makes several changes in order, so it supports neither --request-id nor --no-wait; repeating it is safe")
	case c.flakeHost != "" && deletes:
		return failure.Usagef("--prune and --volumes apply to the whole flake: remove #%s", c.flakeHost)
	case c.Source != "" && len(c.File) > 0:
		return failure.Usagef("both %s and -f name a source: remove one of them", c.Source)
	case c.BootTimeout <= 0:
		return failure.Usagef("--boot-timeout is %s: use a positive time, or --no-boot-check", c.BootTimeout)
	case hasEmptyOnly:
		return failure.Usagef("--only needs the name of a service")
	case skipsWanted:
		return failure.Usagef("--only and --skip name the same service: remove one of them")
	case len(c.Unshare) > 0 && c.TakeOver == "":
		return failure.Usagef("--unshare requires --take-over; for an existing VM, use 'blixard vm unshare'")
	case c.ExitCode && !c.DryRun:
		return failure.Usagef("--exit-code requires --dry-run")
	case c.Purge && !deletes:
		return failure.Usagef("--purge requires --volumes or --prune")
	}

	var copyCount uint32 // only the range is checked here
	return draft.CopiesFlag(&copyCount, "--copies", c.Copies)
}

func (c *Cmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	if err := draft.CheckFlakeRef(c.Source); err != nil {
		return err
	}
	if flake, host, hasHost := strings.Cut(c.Source, "#"); hasHost {
		if flake == "" || host == "" {
			return failure.Usagef("%s lacks a flake or a host: write it as in .#HOST", c.Source)
		}
		c.Source = flake
		c.flakeHost = host
	}
	if err := c.checkFlags(flags); err != nil {
		return err
	}
	src, err := c.openSource(ctx)
	if err != nil && c.needsProject {
		return adviseName(err)
	}
	if err != nil {
		return err
	}

	cli, err := open()
	if err != nil {
		return err
	}
	if err := cli.Require(access.Deploy); err != nil {
		return err
	}
	if c.Backup {
		if err := checkBackupsEnabled(cli); err != nil {
			return err
		}
	}
	cli.ExtendTimeout(cmdclient.BuildTimeout)
	if src.flake != "" {
		if err := c.readFlake(cli, src); err != nil {
			return err
		}
	}
	if err := checkProjectName(src.project.Name); err != nil {
		return err
	}

	if c.DryRun {
		return c.deploy(ctx, cli, src, noLock)
	}
	return c.deployWithLock(cli, src)
}

// noLock replaces the id of a lock's session in a dry run.
const noLock = 0

// deployWithLock deploys while it holds the lock of the project.
func (c *Cmd) deployWithLock(cli *cmdclient.Client, src *source) error {
	return cli.WithLock(rollout.Lock(src.project.Name), func(held context.Context, lock uint64) error {
		return c.deploy(held, cli, src, lock)
	})
}

func checkProjectName(name string) error {
	if name != "" && !rollout.ValidName(name) {
		return failure.Usagef("the name of the project is %q: use at most 63 letters, digits and hyphens", name)
	}
	return nil
}

// deploy plans, asks, gives the cluster what the plan needs, and executes it. lock is the id of the
// session that holds the lock of the project.
func (c *Cmd) deploy(ctx context.Context, cli *cmdclient.Client, src *source, lock uint64) error {
	if err := c.resolve(cli, src); err != nil {
		return err
	}
	plan, description, err := c.propose(cli, src, nil)
	if err != nil {
		return err
	}

	if c.DryRun {
		if err := c.previewBuilds(cli, src, plan, description); err != nil {
			return err
		}
	}

	// A plan without changes may have a VM whose derivation the cluster has lost.
	repairsSource := !c.DryRun && slices.ContainsFunc(plan.Changes(), (*rollout.Change).NeedsSource)
	if (c.mayChange(src, description) || repairsSource) && c.usesServices() {
		if err := c.provide(cli, src, plan); err != nil {
			return err
		}
		// The new images may declare volumes, and the cluster may have changed during the question and the builds.
		plan, description, err = c.propose(cli, src, description)
		if err != nil {
			return err
		}
	}

	if c.Backup && !c.DryRun {
		plan, description, err = c.backUp(cli, src, plan, description)
		if err != nil {
			return err
		}
	}

	if plan.OnlyMovesVolumes() && !c.DryRun {
		if err := execute(ctx, cli, lock, plan, rollout.New(plan)); err != nil {
			return err
		}

		// The first plan has only moved VMs, so that their volumes share a host. The next one can form the pod.
		plan, description, err = c.propose(cli, src, description)
		if err != nil {
			return err
		}
		if plan.OnlyMovesVolumes() {
			what := "the volumes of " + strings.Join(plan.GatheredVMs(), ", ") + " are not on the host of their new pod yet"
			return &failure.Failure{Code: failure.ExitConflict, What: output.OneLine(what), Next: "repeat the command"}
		}
	}

	if src.builtIn != nil && c.mayChange(src, description) {
		if err := src.builtIn.BeforeChange(); err != nil {
			return err
		}
	}
	var recordErr error
	if !c.DryRun {
		run := rollout.New(plan)
		if err := execute(ctx, cli, lock, plan, run); err != nil {
			if run.KeepsNewVersion() && !c.rollback && !c.down {
				if f := c.recordFiles(cli, src, lock); f != nil {
					fmt.Fprintf(cli.Err, "Warning: %s.\n", f)
				}
			}
			return err
		}
		if plan.MovesDataToTrash() {
			cli.MentionTrash()
		}
		recordErr = cmp.Or(c.recordFiles(cli, src, lock), src.settleEdits(cli, lock))
	}

	// This comes last, because an interrupted deletion may have left only the copy of the files.
	if c.lacksProject(description) {
		return src.noProjectError()
	}
	if c.up.oneOff != nil {
		*c.up.oneOff = OneOff{Plan: plan, Service: src.files.Service(plan.Project.OneOff.Name)}
		return nil
	}

	if err := c.printResult(cli, plan, description); err != nil {
		return err
	}
	shortfall := src.shortfall(plan)
	if c.ExitCode && shortfall != nil {
		shortfall.Code = failure.ExitWouldChange
		return shortfall
	}
	if c.ExitCode && description.Changes {
		return failure.ProgramExit(failure.ExitWouldChange)
	}
	if err := c.checkCopies(plan, description.Vms); err != nil {
		return err
	}
	if err := c.awaitDomains(cli, plan); err != nil {
		return err
	}
	if shortfall != nil && !c.DryRun {
		return shortfall
	}
	return recordErr
}

// checkCopies returns an error if a deployed VM lacks the copies that --copies or its source asks for. The default number
// is only a wish.
func (c *Cmd) checkCopies(plan *rollout.Plan, deployed []*blixardv1.VM) error {
	if c.DryRun || !c.usesServices() {
		return nil
	}

	if tied := plan.TiedInSpiteOfCopies(); tied != nil {
		return &failure.Failure{
			Code: failure.ExitPartial,
			What: "the change is applied, but " + tied.Name + " would not survive the loss of its host in spite of --copies",
			Why:  output.OneLine("it is tied to its host by " + vmspec.DescribeTies(tied.Ties[:1])),
			Next: output.OneLine(tied.Ties[0].Advice) + "; or leave the service out of the deploy with --copies",
		}
	}

	hasFlag := plan.Options.CopyCount > 1
	needsCopies := map[string]bool{}
	for _, group := range plan.Groups {
		isSelected := group.Spec != nil
		for _, change := range group.VMs {
			needsCopies[change.Name] = isSelected && (hasFlag || group.Spec.Copies > 1)
		}
	}

	for _, vm := range deployed {
		if !needsCopies[vm.Name] {
			continue
		}
		if err := cmdclient.CheckCopies(vm); err != nil {
			return err
		}

		// Without the flag, a host that is cordoned for a while would fail each deploy.
		if hasFlag && vmview.HasCopies(vm) && vm.Status.HostLossRisk == string(copies.NoHostFits) {
			return cmdclient.CopiesFailure(vm.Name, strings.Join(vm.Status.CopyNodes, " or ")+" has its data, but could not run it now")
		}
	}
	return nil
}

// awaitDomains waits until the selected services that run have their certificates, and answer.
func (c *Cmd) awaitDomains(cli *cmdclient.Client, plan *rollout.Plan) error {
	if c.DryRun || !c.usesServices() {
		return nil
	}

	var names []string
	for _, service := range plan.Services() {
		for _, change := range service.VMs {
			runs := change.Starts() || change.Before.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING
			if runs && !change.Deletes() && c.selects(service.Name) {
				for _, domain := range vmspec.AllDomains(change.Spec) {
					names = append(names, domain.Address())
				}
			}
		}
	}
	return cli.AwaitDomains(textOutput(cli), names)
}

// mayChange reports whether the command may change the cluster. Even a plan without changes may get
// some, if an image is pulled or built again.
func (c *Cmd) mayChange(src *source, description *blixardv1.DeployPlan) bool {
	if c.DryRun {
		return false
	}
	return description.Changes || len(c.refreshedLater(src)) > 0 || c.up.oneOff != nil
}

// propose makes a plan, prints it, and asks. A plan after a confirmed one is printed only if it differs,
// and needs another confirmation only if its warnings differ.
func (c *Cmd) propose(cli *cmdclient.Client, src *source, confirmed *blixardv1.DeployPlan) (*rollout.Plan, *blixardv1.DeployPlan, error) {
	cli.RenewTimeout(cmdclient.BuildTimeout)
	plan, description, err := c.plan(cli, src)
	if err != nil {
		return nil, nil, err
	}
	onlyRunsCommand := c.up.oneOff != nil && !description.Changes && len(description.Warnings) == 0
	if proto.Equal(description, confirmed) || onlyRunsCommand {
		return plan, description, nil
	}

	if confirmed != nil {
		fmt.Fprintln(textOutput(cli), "The plan, now that the cluster has all "+src.uploadsNoun()+":")
	}
	c.printPlan(textOutput(cli), src, description, src.shortfall(plan) == nil)
	if err := src.firstObstacle(plan); err != nil {
		return nil, nil, err
	}

	isConfirmed := confirmed != nil && slices.Equal(description.Warnings, confirmed.Warnings)
	if c.mayChange(src, description) && !isConfirmed {
		if err := src.confirm(cli, description); err != nil {
			return nil, nil, err
		}
	}
	return plan, description, nil
}

// printResult prints the VMs after a change, or the plan with its VMs as data. It also warns about blocked ports.
func (c *Cmd) printResult(cli *cmdclient.Client, plan *rollout.Plan, description *blixardv1.DeployPlan) error {
	isDeployed := !c.DryRun && !c.down
	if cli.Format.IsTable() && !isDeployed {
		return nil
	}

	project := plan.Project.Name
	if c.DryRun { // a VM may get the name of the project only with this deploy
		project = ""
	}
	all, err := cli.ListProject(project, freshRead)
	if err != nil {
		return err
	}

	isPlanned := map[string]bool{}
	for _, change := range plan.Changes() {
		isPlanned[change.Name] = true
	}
	isOutsidePlan := func(vm *blixardv1.VM) bool { return !isPlanned[vm.Name] }
	description.Vms = slices.DeleteFunc(all.Vms, isOutsidePlan)
	if isDeployed {
		defer cli.WarnAboutFirewalls(description.Vms...) // below the table
	}

	if cli.Format.IsTable() && !description.Changes {
		return nil
	}
	return cli.Print(description, vmview.Table(description.Vms...))
}
