package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake/eval"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

func (c *Cmd) flakeOptions() draft.FlakeOptions {
	return draft.FlakeOptions{Nix: c.Nix, BuildHere: c.BuildHere, NixFlags: c.NixFlags}
}

// readFlake evaluates a flake, and sets the project of its source.
func (c *Cmd) readFlake(cli *cmdclient.Client, src *source) error {
	flake := draft.NewFlake(src.flake, c.flakeOptions())

	// Nix copies the flake to its store, which is of no use if no host can build it.
	if _, err := flake.System(cli, c.Require); err != nil {
		return err
	}
	existing, err := c.identifyFlake(cli, src, flake)
	if err != nil {
		return err
	}

	// A VM keeps its definition, and the shares that have become its disks.
	selection := &blixardv1.VMSelection{Only: c.Only, Skip: c.Skip, Host: c.flakeHost(), Deployed: map[string]string{}}
	imports := map[string]*blixardv1.ImportedPaths{}
	for _, name := range slices.Sorted(maps.Keys(existing)) {
		vm := existing[name]
		selection.Deployed[name] = vm.Spec.GetFlake().Attribute
		imports[name] = &blixardv1.ImportedPaths{Paths: c.keptImports(cli, name, vm, vm.Spec.GetFlake())}
	}
	req := &blixardv1.EvaluateFlakeRequest{Require: c.Require, Selection: selection, Imports: imports}
	keepInterfaceChanges(req, existing)
	result, err := c.evaluateFlake(cli, flake, req)
	if err != nil {
		return err
	}
	hasNewInterfaces, err := c.changeInterfaces(cli, src, flake, result, req)
	if err != nil {
		return err
	}
	hasNewImports, err := c.addImports(cli, result, existing, imports)
	if err == nil && (hasNewImports || hasNewInterfaces) {
		result, err = c.evaluateFlake(cli, flake, req)
	}
	if err != nil {
		return err
	}
	if err := c.checkBroken(result, existing); err != nil {
		return err
	}
	if err := c.checkNotEmpty(src, result); err != nil {
		return err
	}

	src.project.Skipped = result.Summary.Skipped
	src.project.Partial = c.flakeHost() != ""
	var definers []*blixardv1.BrokenConfiguration
	for _, vm := range existing {
		definers = append(definers, definingBroken(result, vm))
	}
	for _, broken := range result.Summary.Broken {
		src.leftOut = append(src.leftOut, broken.Name)
		if c.mayLackVM(broken, definers) {
			src.missing = append(src.missing, broken.Name)
		}
		src.project.Partial = src.project.Partial || broken.MayHaveVms
		if !slices.Contains(c.Skip, broken.Name) {
			flake.Warn(cli, "nixosConfigurations.%s is left out, because %s", broken.Name, firstLine(broken.Error))
		}
	}
	for _, vm := range result.VMs {
		if err := c.addFlakeVM(cli, src, flake, vm, existing[vm.Name]); err != nil {
			return err
		}
	}
	return nil
}

// identifyFlake sets the name and the networks of a flake's project, and returns the result of flakeServices for it.
func (c *Cmd) identifyFlake(cli *cmdclient.Client, src *source, flake *draft.Flake) (map[string]*blixardv1.VM, error) {
	named, err := flake.Evaluate(cli, &blixardv1.EvaluateFlakeRequest{Require: c.Require, OnlySummary: true})
	if err != nil {
		return nil, err
	}
	if err := c.nameProject(src, named.Summary.Project); err != nil {
		return nil, err
	}
	src.project.Networks = declaredNetworks(named.Summary)
	return flakeServices(cli, src.project.Name)
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return output.OneLine(line)
}

// nameProject sets the name of the project, unless the output blixard.project does not fit --project or --prune.
func (c *Cmd) nameProject(src *source, inFlake string) error {
	src.project.Name = cmp.Or(c.Project, inFlake)
	switch {
	case inFlake != "" && inFlake != src.project.Name:
		return failure.Usagef("--project is %s, and blixard.project of the flake is %q: leave out --project", c.Project, inFlake)
	case c.Prune && src.project.Name == "":
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--prune needs a name for the project",
			Why:  "without one, a flake would delete the VMs of other flakes",
			Next: `set blixard.project = "NAME" in the flake, or use --project NAME`,
		}
	}
	return checkProjectName(src.project.Name)
}

// flakeServices returns a VM of each service from a flake that may belong to a project. That includes those
// without a project, because a flake can get its name later.
func flakeServices(cli *cmdclient.Client, projectName string) (map[string]*blixardv1.VM, error) {
	all, err := cli.ListProject("", freshRead)
	if err != nil {
		return nil, err
	}

	existing := map[string]*blixardv1.VM{}
	for _, vm := range all.Vms {
		mayBelong := rollout.IsInProject(vm, projectName) || rollout.IsInProject(vm, "")
		if !mayBelong || vm.Spec.GetFlake() == nil {
			continue
		}

		// The first replica is the one that may have imports.
		record := rollout.RecordOf(vm.Annotations)
		if existing[record.Service] == nil || record.Replica == 1 {
			existing[record.Service] = vm
		}
	}
	return existing, nil
}

// outlineFlake reads what a deletion or a rollback needs of a flake. The plan finds the VMs of a named project by that
// name, so only VMs without one are added as services. None is evaluated.
func (c *Cmd) outlineFlake(cli *cmdclient.Client, src *source) error {
	flake := draft.NewFlake(src.flake, c.flakeOptions())
	existing, err := c.identifyFlake(cli, src, flake)
	if err != nil {
		return err
	}

	maps.DeleteFunc(existing, func(_ string, vm *blixardv1.VM) bool { return vm.Project != "" })
	if len(existing) == 0 {
		return nil
	}

	names := slices.Sorted(maps.Keys(existing))
	none := &blixardv1.VMSelection{Only: names, Skip: names}
	result, err := flake.Evaluate(cli, &blixardv1.EvaluateFlakeRequest{Require: c.Require, Selection: none})
	if err != nil {
		return err
	}

	for _, name := range names {
		broken := definingBroken(result, existing[name])
		switch {
		case slices.Contains(result.Summary.Skipped, name):
			src.project.Services = append(src.project.Services, &rollout.Service{Name: name, Spec: existing[name].Spec})
		case broken != nil:
			return brokenVMError(name, broken, "correct the flake")
		}
	}
	return nil
}

// evaluateFlake evaluates the selected VMs, each for the system of the hosts that it requires.
func (c *Cmd) evaluateFlake(cli *cmdclient.Client, flake *draft.Flake, req *blixardv1.EvaluateFlakeRequest) (*eval.Result, error) {
	result, err := flake.Evaluate(cli, req)
	if err != nil {
		return nil, err
	}

	// The labels of a VM are known only now.
	for i, vm := range result.VMs {
		if len(vm.Spec.Require) == 0 {
			continue
		}
		require := maps.Clone(vm.Spec.Require)
		maps.Copy(require, c.Require)
		system, err := flake.System(cli, require)
		if err != nil {
			return nil, err
		}
		if system == result.Summary.System {
			continue
		}

		single := proto.CloneOf(req)
		single.Require = require
		single.Selection = nil
		single.Attributes = map[string]string{vm.Name: vm.Spec.GetFlake().Attribute}
		other, err := flake.Evaluate(cli, single)
		if err != nil {
			return nil, err
		}
		if len(other.VMs) != 1 {
			return nil, fmt.Errorf("the evaluation has returned %d VMs instead of one", len(other.VMs))
		}
		result.VMs[i] = other.VMs[0]
	}
	return result, nil
}

// definingBroken returns the broken configuration from which an existing VM has come, or nil.
func definingBroken(result *eval.Result, vm *blixardv1.VM) *blixardv1.BrokenConfiguration {
	for _, broken := range result.Summary.Broken {
		if eval.DefinedIn(vm.Spec.GetFlake().Attribute, broken.Name) {
			return broken
		}
	}
	return nil
}

func brokenVMError(name string, broken *blixardv1.BrokenConfiguration, next string) error {
	return &failure.Failure{
		Code: failure.ExitError,
		What: output.OneLine(fmt.Sprintf("the VM %s is defined in nixosConfigurations.%s, which can't be evaluated", name, broken.Name)),
		Why:  firstLine(broken.Error),
		Next: next + "; nothing was changed",
	}
}

// checkBroken returns an error if a configuration that can't be evaluated has defined a selected VM, or may define one
// that --prune would delete.
func (c *Cmd) checkBroken(result *eval.Result, existing map[string]*blixardv1.VM) error {
	unreadable := slices.IndexFunc(result.Summary.Broken, (*blixardv1.BrokenConfiguration).GetMayHaveVms)
	for _, name := range slices.Sorted(maps.Keys(existing)) {
		isFound := slices.ContainsFunc(result.VMs, func(vm *blixardv1.FlakeVM) bool { return vm.Name == name })
		if isFound || !c.selects(name) {
			continue
		}

		if broken := definingBroken(result, existing[name]); broken != nil {
			return brokenVMError(name, broken, "correct the flake, or use --skip "+name)
		}
		if c.Prune && unreadable >= 0 && existing[name].Project != "" {
			return &failure.Failure{
				Code: failure.ExitError,
				What: "--prune needs the names of all VMs in the flake",
				Why:  "nixosConfigurations." + output.OneLine(result.Summary.Broken[unreadable].Name) + " can't be evaluated, and may contain " + name,
				Next: "correct it, leave out --prune, or run 'blixard vm delete " + existing[name].Name + "'; nothing was changed",
			}
		}
	}
	return nil
}

// checkNotEmpty returns an error if a flake has no VM that can be read. Only a named project may lose all its VMs.
func (c *Cmd) checkNotEmpty(src *source, result *eval.Result) error {
	summary := result.Summary
	if len(result.VMs)+len(summary.Skipped) > 0 {
		return nil
	}

	if len(summary.Runners) > 0 && summary.Project == "" {
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: output.OneLine("the flake " + src.flake + " has its VMs only as packages: " + strings.Join(summary.Runners, ", ")),
			Why:  "a package does not show the memory, the disks and the shares of its VM",
			Next: output.OneLine("add the VM's system to nixosConfigurations, or run 'blixard vm create NAME --flake " +
				advice.Word(src.flake+"#"+summary.Runners[0]) + " --cpus N --memory SIZE' with the values of its configuration"),
		}
	}
	for _, broken := range summary.Broken {
		if broken.MayHaveVms && c.selects(broken.Name) {
			return &failure.Failure{
				Code: failure.ExitError,
				What: "the flake " + src.flake + " has no VM that can be evaluated",
				Why:  firstLine(broken.Error),
				Next: "correct nixosConfigurations." + advice.Word(broken.Name),
			}
		}
	}
	if summary.Project != "" || len(summary.Broken) > 0 {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitNotFound,
		What: "the flake " + src.flake + " has no VMs",
		Next: "add them to blixard.vms, to microvm.vms of a host, or to nixosConfigurations with the module of microvm.nix",
	}
}

// addFlakeVM makes a VM of a flake a service of the project, unless it is for other hosts. existing may be nil.
func (c *Cmd) addFlakeVM(cli *cmdclient.Client, src *source, flake *draft.Flake, vm *blixardv1.FlakeVM, existing *blixardv1.VM) error {
	if vm.Spec.GetFlake().StorePath == "" {
		refusal := draft.OtherSystemError(vm)
		isWanted := existing != nil || slices.Contains(c.Only, vm.Name) || len(vm.Options) > 0
		if isWanted {
			return refusal
		}
		flake.Warn(cli, "%s, so it is left out.", refusal.What)
		src.leftOut = append(src.leftOut, vm.Name)
		src.missing = append(src.missing, vm.Name)
		return nil
	}

	if err := draft.CheckShares(cli, vm.Name, vm.Spec, existing); err != nil {
		return err
	}
	draft.AttachInterfaces(vm.Spec, nil)
	flake.WarnAboutVM(cli, vm, existing, c.TakeOver != "")
	src.setFlakeOf(vm.Name, flake)
	src.project.Services = append(src.project.Services, &rollout.Service{
		Name:            vm.Name,
		Spec:            vm.Spec,
		Replicas:        vm.Replicas,
		DependsOn:       rollout.DependenciesOf(vm),
		Update:          rollout.UpdateConfig{OnFailure: vm.FailureAction},
		BuildInputs:     vm.BuildInputs,
		WithoutPreStart: vm.WithoutPreStart,
		NeedsHugePages:  vm.NeedsHugePages,
		Taps:            vm.Taps,
		TakeOver:        draft.ParseTakeOver(c.TakeOver, vm.Name),
	})
	return nil
}

func (src *source) setFlakeOf(service string, flake *draft.Flake) {
	if src.flakes == nil {
		src.flakes = map[string]*draft.Flake{}
	}
	src.flakes[service] = flake
}

// evaluateFlakesOfFiles evaluates the flakes that spec files name, and returns the results by service.
func (c *Cmd) evaluateFlakesOfFiles(cli *cmdclient.Client, src *source, existing map[string]*blixardv1.VM) (map[string]*blixardv1.FlakeVM, error) {
	var drafts []*draft.VM
	for _, service := range src.files.Services {
		if service.Spec.GetFlake() != nil {
			d := &draft.VM{VM: service.VM, FlakeOptions: c.flakeOptions()}
			d.Replace(existing[service.Name])
			d.Spec.GetFlake().Imports = c.keptImports(cli, service.Name, d.Existing, d.Spec.GetFlake())
			drafts = append(drafts, d)
		}
	}
	if c.BuildHere && len(drafts) == 0 {
		return nil, failure.Usagef("--build-here is for flakes, and the selected services have none")
	}
	if len(drafts) == 0 {
		return nil, c.CheckUnused()
	}
	if err := draft.EvaluateFlakes(cli, drafts...); err != nil {
		return nil, err
	}

	evaluated := map[string]*blixardv1.FlakeVM{}
	for _, d := range drafts {
		src.setFlakeOf(d.Name, d.Flake)
		evaluated[d.Name] = d.FlakeVM
	}
	return evaluated, nil
}

// provideFlakes sends the hosts what they need for the builds of a plan. Other replicas fetch it from the first one's host.
func provideFlakes(cli *cmdclient.Client, src *source, plan *rollout.Plan) error {
	for _, group := range plan.Groups {
		flake := src.flakes[group.Name]
		i := slices.IndexFunc(group.VMs, (*rollout.Change).NeedsSource)
		if flake == nil || i < 0 {
			continue
		}

		change := group.VMs[i]
		hosts := append(rollout.SourceHosts(change.Before, group.Spec.GetFlake()), change.Outcome.GetNode())
		cli.RenewTimeout(cmdclient.BuildTimeout)
		if err := flake.Provide(cli, group.Name, group.Spec, hosts); err != nil {
			return err
		}
	}
	return nil
}
