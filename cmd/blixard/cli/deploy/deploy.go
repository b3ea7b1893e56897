package deploy

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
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
	MoveTap   []string `sep:"none" placeholder:"TAP=NETWORK[,ADDRESS]" help:"Replace this tap of a NixOS VM by a network of the cluster. Repeatable."`
	BuildHere bool     `help:"Build the VMs of a flake on this machine, and send the hosts the results. With --dry-run, show what they change."`
	Nix       string   `env:"BLIXARD_NIX" placeholder:"FILE" help:"The program nix for a local flake, --build-here or the flags of Nix (default: found in PATH)." predictor:"file"`
	BootFlags
	cmdclient.ReuseFlag
	draft.NixFlags `group:"Flags of Nix, for a flake:"`
}

// BootFlags are the flags for the restart of NixOS guests.
type BootFlags struct {
	Reboot           bool          `help:"Restart each changed NixOS VM, even if it could switch without a reboot."`
	BootCheck        bool          `negatable:"" default:"true" help:"Wait until each NixOS guest has reached the default target of systemd."`
	BootTimeout      time.Duration `default:"5m" placeholder:"DURATION" help:"Time for the boot of one NixOS guest (default 5m)."`
	AllowFailedUnits bool          `help:"Continue if a NixOS guest boots with failed units."`
}

// options returns the options of a rollout that these flags and the owner of a source determine.
func (f BootFlags) options(src *source) rollout.Options {
	return rollout.Options{
		Owner:            rollout.Owner{Source: src.origin, Repository: src.repository},
		Reboot:           f.Reboot,
		NoBootCheck:      !f.BootCheck,
		AllowFailedUnits: f.AllowFailedUnits,
		BootTimeoutMs:    f.BootTimeout.Milliseconds(),
	}
}

func defaultBootFlags() BootFlags { return BootFlags{BootCheck: true, BootTimeout: 5 * time.Minute} }

// Default returns the command without flags.
func Default() *Cmd { return &Cmd{BootFlags: defaultBootFlags()} }

func (*Cmd) LocalNode() cmdclient.Demand { return cmdclient.Demand{Policy: cmdclient.StartAlways} }

// location returns the argument without its #HOST.
func (c *Cmd) location() string {
	location, _, _ := strings.Cut(c.Source, "#")
	return location
}

// flakeHost returns the HOST of an argument with #HOST, or "".
func (c *Cmd) flakeHost() string {
	_, host, _ := strings.Cut(c.Source, "#")
	return host
}

// checkArgument rejects an argument with a secret, or with an incomplete #HOST.
func (c *Cmd) checkArgument() error {
	if err := draft.CheckFlakeRef(c.Source); err != nil {
		return err
	}
	if strings.Contains(c.Source, "#") && (c.location() == "" || c.flakeHost() == "") {
		return failure.Usagef("%s lacks a flake or a host: write it as in .#HOST", c.Source)
	}
	return nil
}

func (c *Cmd) checkFlags(flags *cmdclient.Flags) error {
	hasEmptyOnly := (c.Only != nil && len(c.Only) == 0) || slices.Contains(c.Only, "")
	skipsWanted := slices.ContainsFunc(c.Only, func(name string) bool { return slices.Contains(c.Skip, name) })
	deletes := c.Volumes || c.Prune

	switch {
	case flags.RequestID != "" || !flags.Wait:
		return failure.Usagef("the command makes several changes in order, so it supports neither --request-id nor --no-wait; repeating it is safe")
	case c.flakeHost() != "" && deletes:
		return failure.Usagef("--prune and --volumes apply to the whole flake: remove #%s", c.flakeHost())
	case c.Source != "" && len(c.File) > 0:
		return failure.Usagef("both %s and -f name a source: remove one of them", c.location())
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

func checkProjectName(name string) error {
	if name != "" && !rollout.ValidName(name) {
		return failure.Usagef("the name of the project is %q: use at most 63 letters, digits and hyphens", name)
	}
	return nil
}

func (c *Cmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	d, err := c.open(ctx, flags, open, UpOptions{})
	if err != nil {
		return err
	}
	return d.run()
}

// open checks the flags, reads the source, and connects to the cluster.
func (c *Cmd) open(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener, up UpOptions) (*deployment, error) {
	if err := cmp.Or(c.checkArgument(), c.checkFlags(flags)); err != nil {
		return nil, err
	}
	src, err := c.openSource(ctx, up.Services)
	if err != nil {
		return nil, err
	}
	if src.files != nil {
		if err := c.selectServices(src.files, up); err != nil {
			return nil, err
		}
	}

	cli, err := open()
	if err != nil {
		return nil, err
	}
	if err := cli.Require(access.Deploy); err != nil {
		return nil, err
	}
	if c.Backup {
		if err := checkBackupsEnabled(cli); err != nil {
			return nil, err
		}
	}

	cli.ExtendTimeout(cmdclient.BuildTimeout)
	if src.flake != "" {
		if err := c.readFlake(cli, src); err != nil {
			return nil, err
		}
	}
	if err := checkProjectName(src.project.Name); err != nil {
		return nil, err
	}
	return c.newDeployment(cli, src, up), nil
}
