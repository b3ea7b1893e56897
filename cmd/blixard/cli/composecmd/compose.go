// Package composecmd is 'blixard compose', with which the lines of an application's guide can be copied. Each command except ls
// finds the project as Compose does. Most then call 'blixard deploy' or one of Docker's commands.
package composecmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Cmd is 'blixard compose'.
type Cmd struct {
	File        []string `sep:"none" placeholder:"FILE" help:"Compose file; -f before the command. Repeatable." predictor:"file"`
	ProjectName string   `placeholder:"NAME" help:"Name of the project; -p before the command (default: as in the files, or that of the directory)."`
	Profile     []string `placeholder:"NAME" help:"Also use the services with this profile. Repeatable."`
	EnvFile     []string `sep:"none" placeholder:"FILE" help:"File with variables for the compose file (default .env). Repeatable." predictor:"file"`
	AllowPath   []string `sep:"none" placeholder:"PATH" help:"Path outside the project's directory that the files may use. Repeatable." predictor:"file"`

	Up      upCmd      `cmd:"" help:"Deploy and start services."`
	Down    downCmd    `cmd:"" help:"Delete the project's VMs, networks and secrets. Volumes are kept."`
	Pull    pullCmd    `cmd:"" help:"Pull the images of services."`
	Build   buildCmd   `cmd:"" help:"Build the images of services."`
	Config  configCmd  `cmd:"" help:"Check the files, or list their services."`
	OneOff  runCmd     `cmd:"" name:"run" docker:"" help:"Run one command with the settings of a service."`
	Exec    execCmd    `cmd:"" docker:"" help:"Run a command in a running service."`
	Logs    logsCmd    `cmd:"" docker:"" help:"Show the output of services."`
	Ps      psCmd      `cmd:"" docker:"" help:"List the VMs of services."`
	Ls      lsCmd      `cmd:"" help:"List running projects."`
	Cp      copyCmd    `cmd:"" docker:"" help:"Copy files to or from one VM of a service."`
	Port    portCmd    `cmd:"" docker:"" help:"Show the published port of a service."`
	Start   startCmd   `cmd:"" docker:"" names:"" help:"Start stopped services."`
	Stop    stopCmd    `cmd:"" docker:"" names:"" help:"Shut down services."`
	Restart restartCmd `cmd:"" docker:"" names:"" help:"Restart services, with the present content of their mounted files."`
	Kill    killCmd    `cmd:"" docker:"" names:"" help:"End services at once, or send a signal to their programs."`
	Rm      rmCmd      `cmd:"" docker:"" names:"" help:"Delete the VMs of stopped services. Volumes are kept."`
}

// SpellOutFlags replaces -f and -p between 'compose' and its command by their long names. They have other meanings
// after the command, which kong does not support.
func SpellOutFlags(args []string) []string {
	args = slices.Clone(args)
	isInCompose := false
	for i := 0; i < len(args); i++ {
		flag, _, hasValue := strings.Cut(args[i], "=")
		if !strings.HasPrefix(flag, "-") {
			if isInCompose || flag != "compose" {
				break
			}
			isInCompose = true
			continue
		}

		if long := longNames[flag]; long != "" && isInCompose {
			args[i] = long + args[i][len(flag):]
		}
		if !hasValue && !slices.Contains(switches, flag) {
			i++
		}
	}
	return args
}

var (
	longNames = map[string]string{"-f": "--file", "-p": "--project-name"}
	// switches are the flags of every command that have no value.
	switches = []string{"-y", "--yes", "--wait", "--no-wait"}
)

// options returns the files of the project, and the flags for reading them.
func (c *Cmd) options() (o project.Options, err error) {
	o = project.Options{Files: c.File, Name: c.ProjectName, Profiles: c.Profile, EnvFiles: c.EnvFile, AllowPaths: c.AllowPath}
	if len(o.Files) == 0 {
		o.Files, err = project.NearestComposeFiles()
		if err != nil {
			return o, err
		}
	}
	if len(o.Files) == 0 {
		return o, &failure.Failure{Code: failure.ExitUsage, What: "neither this directory nor its parents have a compose.yaml", Next: "name a file with --file"}
	}

	for _, file := range o.Files {
		if !project.IsComposeFile(file) {
			return o, failure.Usagef("%s is not a compose file: use 'blixard deploy'", file)
		}
	}
	return o, nil
}

// load reads the project, with only some of its services (default: all).
func (c *Cmd) load(ctx context.Context, services []string) (*specfile.Project, error) {
	o, err := c.options()
	if err != nil {
		return nil, err
	}
	o.Services = services
	files, err := project.Load(ctx, o)
	if err != nil {
		return nil, err
	}

	if len(services) > 0 {
		files.Select(func(name string) bool { return slices.Contains(services, name) })
	}
	return files, project.CheckServices(files, services)
}

// deployCommand returns 'blixard deploy' for the project.
func (c *Cmd) deployCommand() (*deploy.Cmd, error) {
	o, err := c.options()
	cmd := deploy.Default()
	cmd.File = o.Files
	cmd.Project = o.Name
	cmd.Profile = o.Profiles
	cmd.EnvFile = o.EnvFiles
	cmd.AllowPath = o.AllowPaths
	return cmd, err
}

// hasOnlyName reports whether the flags name a project without its files.
func (c *Cmd) hasOnlyName() bool { return c.ProjectName != "" && len(c.File) == 0 }

func (c *Cmd) outline() (compose.Outline, error) {
	if c.hasOnlyName() {
		return compose.Outline{Project: c.ProjectName}, nil
	}
	o, err := c.options()
	if err != nil {
		return compose.Outline{}, err
	}
	outline, err := project.ReadOutline(o)
	if err == nil && outline.Project == "" {
		return outline, failure.Usagef("the directory gives the project no name: use --project-name")
	}
	return outline, err
}

// findVMs returns the VMs and containers of some services (default: all of the project). A service of the file may have none.
func (c *Cmd) findVMs(cli *cmdclient.Client, services []string) (found []*blixardv1.VM, _ error) {
	outline, err := c.outline()
	if err != nil {
		return nil, err
	}
	const stale = false
	list, err := cli.ListProject(outline.Project, stale)
	if err != nil {
		return nil, err
	}
	if len(services) == 0 {
		isForeign := func(container *blixardv1.VM) bool { return vm.ProjectOf(container) == "" }
		return blixardv1.ContainersOf(slices.DeleteFunc(list.Vms, isForeign)...), nil
	}

	for _, name := range services {
		replicas := vm.ReplicasOf(list.Vms, name)
		if len(replicas) == 0 && !slices.Contains(outline.Names, name) {
			return nil, &failure.Failure{
				Code: failure.ExitNotFound,
				What: fmt.Sprintf("the project %s has no service named %q", outline.Project, name),
				Next: "blixard compose ps -a --services",
			}
		}
		found = append(found, replicas...)
	}
	return found, nil
}

// chooseVM replaces the name of a service by that of one of its VMs.
func (c *Cmd) chooseVM(cli *cmdclient.Client, name *string, index vm.IndexFlag) error {
	replicas, err := c.findVMs(cli, []string{*name})
	if err != nil {
		return err
	}
	if len(replicas) == 0 {
		return notDeployed(*name)
	}
	*name, err = index.Choose(replicas)
	return err
}

func notDeployed(what string) error {
	return &failure.Failure{Code: failure.ExitNotFound, What: what + " has no VM", Next: "blixard compose up -d"}
}

// ServiceArgs are the arguments of most commands.
type ServiceArgs struct {
	Services []string `arg:"" optional:"" name:"service" help:"Names of services (default: all)."`
}

// startsCluster is part of the commands that also work before this machine has a cluster.
type startsCluster struct{}

func (startsCluster) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways}
}
