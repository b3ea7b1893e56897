package composecmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// StartFlags are the flags that up and run share.
type StartFlags struct {
	NoDeps        bool   `help:"Do not start the services in depends_on."`
	Build         bool   `xor:"build" help:"Build the images first."`
	NoBuild       bool   `xor:"build" help:"Do not build a missing image."`
	Pull          string `enum:"policy,always,missing,never" default:"policy" placeholder:"WHEN" help:"When to pull: always, missing or never (default: pull_policy)."`
	RemoveOrphans bool   `help:"Delete the VMs of ended one-off commands, and with up also those of services that are no longer in the file."`
	QuietPull     bool   `hidden:"" help:"Only a terminal shows the progress."`
}

// prepare returns the deploy of some services.
func (f StartFlags) prepare(parent *Cmd, services []string) (*deploy.Cmd, deploy.UpOptions, error) {
	o := deploy.UpOptions{Services: services, NoDeps: f.NoDeps}
	o.Images.Build = project.BuildMissing
	if f.NoBuild {
		o.Images.Build = project.BuildNever
	}
	if f.Pull != "policy" {
		if err := draft.EnumFlag(&o.Images.Pull, "--pull", f.Pull); err != nil {
			return nil, o, err
		}
	}

	cmd, err := parent.deployCommand()
	cmd.Build = f.Build
	cmd.Prune = f.RemoveOrphans
	return cmd, o, err
}

type upCmd struct {
	startsCluster
	ServiceArgs
	Detach bool `short:"d" help:"Do not follow the output afterwards."`
	StartFlags
	ForceRecreate    bool              `xor:"recreate" help:"Give the services new writable layers, even if nothing has changed."`
	NoRecreate       bool              `xor:"recreate,renew" help:"Do not change existing VMs."`
	RenewAnonVolumes bool              `xor:"renew" short:"V" help:"Recreate the services with empty unnamed volumes. The old ones are kept."`
	Scale            map[string]uint32 `placeholder:"SERVICE=N" help:"Number of replicas of a service. Repeatable."`
	DryRun           bool              `help:"Show the plan, and change no VM."`
	IgnoreEdits      bool              `help:"Accept that the volumes of local directories lack your present edits."`
	Skip             []string          `placeholder:"NAME" help:"Leave this service as it is. Repeatable."`
}

func (c *upCmd) Run(ctx context.Context, parsed *kong.Context, parent *Cmd, flags *cmdclient.Flags, open cmdclient.Opener) error {
	cmd, o, err := c.prepare(parent, c.Services)
	if err != nil {
		return err
	}
	cmd.DryRun = c.DryRun
	cmd.Skip = c.Skip
	cmd.IgnoreEdits = c.IgnoreEdits
	o.ForceRecreate = c.ForceRecreate
	o.NoRecreate = c.NoRecreate
	o.RenewAnonVolumes = c.RenewAnonVolumes
	o.Scale = c.Scale
	o.Wait = slices.Contains(parsed.Args, "--wait") // the flag is the default of every command
	if err := cmd.Up(ctx, flags, open, o); err != nil {
		return err
	}

	// As in Compose, --wait implies --detach.
	if c.Detach || c.DryRun || o.Wait {
		return nil
	}
	cli, err := open()
	if err != nil {
		return err
	}
	fmt.Fprintln(cli.Err, "Ctrl-C ends the output, and 'blixard compose stop' stops the services.")
	logs := logsCmd{ServiceArgs: c.ServiceArgs, LogFlags: vm.LogFlags{Follow: true, Tail: "all"}}
	return logs.Run(parent, cli)
}

type downCmd struct {
	startsCluster
	Volumes       bool `short:"v" help:"Also delete the project's volumes, except those of local directories. Asks first."`
	RemoveOrphans bool `hidden:"" help:"The command always deletes all VMs of the project."`
	cmdclient.PurgeFlag
}

func (c *downCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	outline, err := parent.outline()
	if err != nil {
		return err
	}
	return deploy.Down(cli, outline.Project, outline.File, deploy.DownOptions{Volumes: c.Volumes, Purge: c.Purge})
}

type pullCmd struct {
	startsCluster
	ServiceArgs
	Quiet bool `short:"q" help:"Show no progress."`
}

func (c *pullCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	files, err := parent.load(cli.Context(), c.Services)
	if err != nil {
		return err
	}
	cli.Quiet = c.Quiet
	return project.Pull(cli, files)
}

type buildCmd struct {
	startsCluster
	ServiceArgs
	Pull    bool `help:"Pull the newest base images."`
	NoCache bool `help:"Do not use the cache of the builder."`
}

func (c *buildCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	files, err := parent.load(cli.Context(), c.Services)
	if err != nil {
		return err
	}
	if c.NoCache {
		return project.Build(cli, files, c.Pull, "--no-cache")
	}
	return project.Build(cli, files, c.Pull)
}

type configCmd struct {
	Quiet    bool `short:"q" help:"Only check the files."`
	Services bool `help:"Print the names of the services."`
}

func (c *configCmd) Run(ctx context.Context, parent *Cmd, t *output.Terminal) error {
	if c.Quiet == c.Services {
		return failure.Usagef("config requires either --quiet or --services; 'blixard deploy --dry-run' shows what the files mean")
	}
	files, err := parent.load(ctx, nil)
	if err != nil {
		return err
	}
	if c.Quiet {
		return nil
	}
	for _, service := range files.Services {
		fmt.Fprintln(t.Out, service.Name)
	}
	return nil
}
