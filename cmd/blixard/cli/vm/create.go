package vm

import (
	"fmt"
	"reflect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
)

type createCmd struct {
	Name string   `arg:"" optional:"" help:"Name of the VM (default: the name in the file)." predictor:"vm"`
	Argv []string `arg:"" optional:"" help:"With --image or --process: the program and its arguments, after --."`

	File     []string `short:"f" sep:"none" placeholder:"FILE" help:"${create_file_help}" predictor:"file"`
	DryRun   bool     `help:"Check the request, and change nothing."`
	TakeOver string   `placeholder:"NODE[:DIR]" help:"With --flake: start on this host, with the files of DIR/NAME (default /var/lib/microvms)."`
	Unshare  []string `sep:"none" placeholder:"PATH" help:"With --take-over: copy this share or image of the host into a disk. Repeatable."`

	SourceFlags `group:"What the VM runs:"`
	SpecFlags
	draft.NixFlags `group:"Flags of Nix, for a flake:"`
}

func (*createCmd) Help() string {
	return "The defaults are --restart always and --stop-timeout 20 (150 for NixOS)."
}

func (*createCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways}
}

func (c *createCmd) Run(cli *cmdclient.Client) error {
	drafts, err := c.readDrafts(cli.Terminal)
	if err != nil {
		return err
	}
	if err := c.ApplyTo(drafts...); err != nil {
		return err
	}
	for _, d := range drafts {
		if err := c.complete(cli, d, c.DryRun); err != nil {
			return err
		}
	}

	if len(c.File) > 0 {
		return c.createAll(cli, drafts)
	}
	return withVolumes(cli, drafts[0], c.DryRun, func() error { return c.createAll(cli, drafts) })
}

func (c *createCmd) createAll(cli *cmdclient.Client, drafts []*draft.VM) error {
	byName, names, err := draftsByName(drafts)
	if err != nil {
		return err
	}

	if err := draft.EvaluateFlakes(cli, drafts...); err != nil {
		return err
	}
	if err := c.addImports(cli, drafts[0]); err != nil {
		return err
	}

	for _, d := range drafts {
		if err := d.DescribeHosts(cli); err != nil {
			return err
		}
		if d.TakeOver != nil {
			fmt.Fprintln(cli.Err, deploy.DescribeBlock(d.TakeOver))
		}
	}

	prepare := func(name string) error { return c.prepare(cli, byName[name]) }
	create := func(id, name string) (*blixardv1.VM, error) { return create(cli, id, byName[name], c.DryRun) }
	if c.DryRun {
		return validateVMs(cli, "created", names, prepare, create)
	}

	goal := func(vm *blixardv1.VM) []blixardv1.VMCondition {
		const isNew = true
		warnWithoutCPUWeights(cli, vm)
		cli.WarnOfTies(vm, isNew)
		return untilCopied(cli, vm, cmdclient.VMStarted)
	}
	if len(names) == 1 {
		return cli.ChangeVMs("create", names, prepare, create, goal)
	}

	request := func(name string) (*blixardv1.CreateVMRequest, error) {
		if err := prepare(name); err != nil {
			return nil, err
		}
		return createRequest("", byName[name]), byName[name].Validate()
	}
	explain := func(name string, err error) error { return byName[name].LocateRefusal(err) }
	return cli.CreateAll(names, request, explain, goal)
}

// addImports gives an evaluated draft the system in which disks replace the paths of --unshare.
func (c *createCmd) addImports(cli *cmdclient.Client, d *draft.VM) error {
	if len(c.Unshare) == 0 {
		return nil
	}
	if d.TakeOver == nil || d.Spec.GetFlake() == nil {
		return failure.Usagef("--unshare requires --flake and --take-over; for an existing VM, use 'blixard vm unshare'")
	}

	importer := draft.Importer{Name: d.Name, Flake: d.Spec.GetFlake(), TakeOver: d.TakeOver}
	imports, err := importer.Plan(cli, cmdclient.CleanPaths(c.Unshare))
	if err != nil {
		return err
	}
	draft.DescribeImports(cli.Err, d.Name, imports)

	d.KeepsOptions = true // the first evaluation has warned
	d.Spec.GetFlake().Imports = draft.WithImports(nil, imports)
	return draft.EvaluateFlakes(cli, d)
}

// prepare uploads the files of a draft. A flake is sent only for a VM that the cluster accepts.
func (c *createCmd) prepare(cli *cmdclient.Client, d *draft.VM) error {
	d.DryRun = c.DryRun
	isRepeated := cli.Flags.RequestID != "" // the VM may exist
	if d.Flake != nil && !c.DryRun && !isRepeated {
		const validateOnly = true
		if _, err := create(cli, "", d, validateOnly); err != nil {
			return err
		}
	}
	return draft.Prepare(cli, d)
}

// untilCopied appends the wait for new copies of a VM's data and of its Nix system to some conditions.
// A cluster that is too small for a failover causes a warning.
func untilCopied(cli *cmdclient.Client, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) []blixardv1.VMCondition {
	spec := vm.GetEffectiveSpec()
	switch {
	case vmview.HasCopies(vm):
		cli.WarnWithoutFailover(spec.GetCopies())
	case !vmspec.NixBuilt(spec) || vmspec.WaitsForHost(spec):
		return conditions
	}
	return append(conditions, cmdclient.VMCopied)
}

// create creates the VM of a draft whose files are in the cluster.
func create(cli *cmdclient.Client, requestID string, d *draft.VM, validateOnly bool) (*blixardv1.VM, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	request := createRequest(requestID, d)
	request.ValidateOnly = validateOnly
	vm, err := cli.API.VM.CreateVM(cli.Context(), request)
	return vm, d.LocateRefusal(err)
}

func createRequest(requestID string, d *draft.VM) *blixardv1.CreateVMRequest {
	return &blixardv1.CreateVMRequest{
		RequestId:   requestID,
		Name:        d.Name,
		Labels:      d.Labels,
		Project:     d.Project,
		Annotations: d.Annotations,
		Spec:        d.Spec,
		TakeOver:    d.TakeOver,

		ReuseOriginals: d.ReuseOriginals,
	}
}

func (c *createCmd) readDrafts(t *output.Terminal) ([]*draft.VM, error) {
	if len(c.File) == 0 {
		d, err := c.draftFromFlags()
		return []*draft.VM{d}, err
	}

	// These are the only flags that -f allows.
	allowed := createCmd{File: c.File, DryRun: c.DryRun}
	allowed.Pull = c.Pull
	allowed.ReuseFlag = c.ReuseFlag
	if !reflect.DeepEqual(allowed, *c) {
		return nil, failure.Usagef("-f contains the whole VM, and can't be combined with a name or other flags")
	}

	drafts, err := readAllSpecs(c.File, t)
	for _, d := range drafts {
		d.ReuseOriginals = c.Originals()
	}
	return drafts, err
}

func readAllSpecs(files []string, t *output.Terminal) (all []*draft.VM, err error) {
	for _, file := range files {
		drafts, err := draft.ReadSpecs(file, t.In)
		if err != nil {
			return nil, err
		}
		all = append(all, drafts...)
	}
	return all, nil
}

// draftsByName returns drafts by their names, and the names in their order.
func draftsByName(drafts []*draft.VM) (byName map[string]*draft.VM, names []string, err error) {
	byName = map[string]*draft.VM{}
	for _, d := range drafts {
		if byName[d.Name] != nil {
			return nil, nil, failure.Usagef("VM %s is described twice", d.Name)
		}
		byName[d.Name] = d
		names = append(names, d.Name)
	}
	return byName, names, nil
}

// validateVMs has the cluster check the changes of VMs, without making them.
func validateVMs(cli *cmdclient.Client, what string, names []string, prepare func(name string) error, request cmdclient.VMChange) error {
	return cli.ChangeEach(names, func(name string) error {
		if err := prepare(name); err != nil {
			return err
		}
		return cli.RunChange(func(id string) error {
			vm, err := request(id, name)
			if err != nil {
				return err
			}
			return showValid(cli, vm, what)
		})
	})
}

// showValid prints the result of --dry-run, where the VM has no status to show.
func showValid(cli *cmdclient.Client, vm *blixardv1.VM, done string) error {
	if cli.Format.IsTable() {
		_, err := fmt.Fprintf(cli.Out, "VM %s is valid; nothing was %s\n", vm.GetName(), done)
		return err
	}
	return showVM(cli, vm)
}

// draftFromFlags returns the VM that the flags describe. draftFromFlags checks only the flags
// themselves; the spec is validated later.
func (c *createCmd) draftFromFlags() (*draft.VM, error) {
	if c.Name == "" {
		return nil, failure.Usagef("a VM needs a name, or -f FILE")
	}

	d := draft.New(c.Name)
	d.TakeOver = draft.ParseTakeOver(c.TakeOver, c.Name)
	if err := c.applySource(d, c.Argv); err != nil {
		return nil, err
	}
	if err := c.apply(d); err != nil {
		return nil, err
	}

	if d.Spec.Source == nil {
		return nil, failure.Usagef("a VM needs one of --image NAME, --flake REF, --kernel FILE, --process -- PROGRAM and -f FILE")
	}
	return d, nil
}
