package composecmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

type logsCmd struct {
	ServiceArgs
	vm.LogFlags
}

func (c *logsCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil || len(vms) == 0 {
		return err
	}
	logs := vm.LogsCmd{Project: vm.ProjectOf(vms[0]), Services: c.Services, LogFlags: c.LogFlags}
	return logs.Run(cli)
}

type psCmd struct {
	ServiceArgs
	All          bool   `short:"a" help:"Also list VMs that have ended."`
	Quiet        bool   `short:"q" help:"Print only the names of the VMs."`
	OnlyServices bool   `name:"services" help:"Print only the names of the services."`
	Format       string `placeholder:"TEMPLATE" help:"Go template, as in 'blixard ps', or json."`
}

func (c *psCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil {
		return err
	}
	if !c.OnlyServices {
		ps := vm.PsCmd{All: c.All, Quiet: c.Quiet, Format: c.Format}
		return ps.Print(cli, &blixardv1.ListVMsResponse{Vms: vms})
	}

	if !c.All {
		vms = slices.DeleteFunc(vms, docker.HasEnded)
	}
	for _, replicas := range byService(vms) {
		fmt.Fprintln(cli.Out, serviceOf(replicas[0]))
	}
	return nil
}

func serviceOf(container *blixardv1.VM) string {
	return rollout.RecordOf(container.Annotations).Service
}

// byService returns the VMs of each service, with dependencies first. One-off VMs are left out.
func byService(vms []*blixardv1.VM) (services [][]*blixardv1.VM) {
	order := func(container *blixardv1.VM) int { return rollout.RecordOf(container.Annotations).Order }
	replicas := map[string][]*blixardv1.VM{}
	for _, container := range vms {
		if record := rollout.RecordOf(container.Annotations); !record.OneOff {
			replicas[record.Service] = append(replicas[record.Service], container)
		}
	}
	return slices.SortedFunc(maps.Values(replicas), func(a, b []*blixardv1.VM) int {
		return cmp.Or(order(a[0])-order(b[0]), cmp.Compare(a[0].Name, b[0].Name))
	})
}

// inTurn runs a command for the VMs of one service after another, each with its own time limit.
func inTurn(cli *cmdclient.Client, services [][]*blixardv1.VM, run func(names []string) error) error {
	for _, replicas := range services {
		cli.RestartTimeout(cli.Flags.TimeLimit())
		if err := run(cmdclient.Names(replicas)); err != nil {
			return err
		}
	}
	return nil
}

type copyCmd struct {
	vm.IndexFlag
	Copy vm.CopyCmd `embed:""`
}

func (c *copyCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	if err := c.Copy.ReplaceName(func(name *string) error { return parent.chooseVM(cli, name, c.IndexFlag) }); err != nil {
		return err
	}
	return c.Copy.Run(cli)
}

type portCmd struct {
	Service string `arg:"" help:"Name of the service."`
	Port    string `arg:"" help:"Port of the guest, such as 80 or 53/udp."`
}

func (c *portCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	port := vm.PortCmd{Name: c.Service, Port: c.Port}
	if err := parent.chooseVM(cli, &port.Name, vm.IndexFlag{}); err != nil {
		return err
	}
	return port.Run(cli)
}

type startCmd struct{ ServiceArgs }

func (*startCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartIfExists}
}

func (c *startCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil {
		return err
	}
	if len(vms) == 0 {
		return notDeployed(cmp.Or(strings.Join(c.Services, ", "), "the project"))
	}

	vms = slices.DeleteFunc(vms, isAlive)
	start := func(names []string) error { return (&vm.StartCmd{Names: names, HasPresentFiles: true}).Run(cli) }
	return parent.startWithPresentFiles(cli, &project.Refresh{SparesPods: true}, vms, start)
}

func isAlive(container *blixardv1.VM) bool { return !docker.HasEnded(container) }

type restartCmd struct {
	ServiceArgs
	vm.GraceFlag
}

func (c *restartCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil {
		return err
	}
	restart := func(names []string) error {
		return (&vm.RestartCmd{Names: names, GraceFlag: c.GraceFlag, HasPresentFiles: true}).Run(cli)
	}
	return parent.startWithPresentFiles(cli, &project.Refresh{}, vms, restart)
}

// startWithPresentFiles applies a project.Refresh to some VMs, and then calls start for those of each service, except
// for the containers that have restarted with their pod.
func (c *Cmd) startWithPresentFiles(cli *cmdclient.Client, refresh *project.Refresh, vms []*blixardv1.VM, start func(names []string) error) error {
	for _, replicas := range byService(vms) {
		if err := c.addToRefresh(cli, refresh, replicas); err != nil {
			return err
		}
	}
	restarted, err := refresh.Apply(cli)
	if err != nil {
		return err
	}

	vms = slices.DeleteFunc(vms, func(container *blixardv1.VM) bool { return slices.Contains(restarted, container.Name) })
	if err := inTurn(cli, byService(vms), start); err != nil {
		return err
	}
	if outdated := refresh.Check(cli, "blixard compose up -d"); outdated != nil {
		return outdated
	}
	return nil
}

// addToRefresh adds the files of one service. Another checkout may have other files, so only that of the last deploy is used.
func (c *Cmd) addToRefresh(cli *cmdclient.Client, refresh *project.Refresh, replicas []*blixardv1.VM) error {
	if !project.HasLocalMounts(replicas[0]) {
		return nil
	}

	record := rollout.RecordOf(replicas[0].Annotations)
	o, err := c.options()
	isOtherSource := err != nil || project.RealPath(o.Files[0]) != record.Source
	if isOtherSource && c.hasOnlyName() { // the user has offered no files
		fmt.Fprintf(cli.Err, "Warning: %s keeps its old files, because it was deployed from %s.\n", record.Service, output.OneLine(record.Source))
		return nil
	}
	if isOtherSource {
		refresh.Skip(record.Service, "it was deployed from "+record.Source)
		return nil
	}

	files, err := c.load(cli.Context(), []string{record.Service})
	if err != nil {
		refresh.Skip(record.Service, "the project can't be read: "+failure.AsFailure(err).What)
		return nil
	}
	return refresh.Add(cli, files, files.Services[0], replicas)
}

type stopCmd struct {
	ServiceArgs
	vm.GraceFlag
}

func (c *stopCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil {
		return err
	}
	services := byService(vms)
	slices.Reverse(services)
	return inTurn(cli, services, func(names []string) error { return (&vm.StopCmd{Names: names, GraceFlag: c.GraceFlag}).Run(cli) })
}

type killCmd struct {
	ServiceArgs
	Signal string `short:"s" default:"KILL" placeholder:"SIGNAL" help:"Signal for the main program, by name or number (default KILL)."`
}

func (c *killCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil {
		return err
	}
	kill := vm.KillCmd{Names: cmdclient.Names(slices.DeleteFunc(vms, docker.HasEnded)), Signal: c.Signal}
	return kill.Run(cli)
}

type rmCmd struct {
	ServiceArgs
	Force bool `short:"f" help:"Do not ask."`
	Stop  bool `short:"s" help:"Stop the services first."`
}

func (c *rmCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	if c.Stop {
		if err := (&stopCmd{ServiceArgs: c.ServiceArgs}).Run(parent, cli); err != nil {
			return err
		}
	}
	vms, err := parent.findVMs(cli, c.Services)
	if err != nil {
		return err
	}
	vms = slices.DeleteFunc(vms, isAlive)
	ended, err := vm.JoinPods(cmdclient.Names(vms), cli.GetVM)
	if err != nil {
		return err
	}

	var rm vm.RmCmd
	rm.Names = slices.DeleteFunc(slices.Clone(ended), bootspec.IsContainerName)
	inPods := slices.DeleteFunc(vms, func(container *blixardv1.VM) bool {
		return !bootspec.IsContainerName(container.Name) || !slices.Contains(ended, container.Name)
	})
	if len(rm.Names) == 0 {
		return c.checkNoneKept(inPods)
	}

	cli.Yes = cli.Yes || c.Force
	if err := cli.RequireConsent("Delete these VMs and their files?", rm.Names); err != nil {
		return err
	}
	if err := rm.Run(cli); err != nil {
		return err
	}
	return c.checkNoneKept(inPods)
}

// checkNoneKept returns an error for the containers that stay, because only a whole pod can be deleted.
func (*rmCmd) checkNoneKept(containers []*blixardv1.VM) error {
	if len(containers) == 0 {
		return nil
	}

	// Without the names, the command would also replace the files of all other services.
	recreate := advice.Blixard("compose", "up", "-d", "--no-deps", "--force-recreate")
	for _, replicas := range byService(containers) {
		recreate = recreate.With(serviceOf(replicas[0]))
	}
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "cannot delete " + strings.Join(cmdclient.Names(containers), ", "),
		Why:  "a container stays in its pod, with its files",
		Next: recreate.Quoted() + " replaces those files",
	}
}
