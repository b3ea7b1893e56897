package draft

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Prepare uploads the files of a draft. It evaluates a flake that the user has named, and sends a host what the build needs.
func Prepare(cli *cmdclient.Client, d *VM) error {
	if err := d.ResolveImages(cli); err != nil {
		return err
	}
	if err := EvaluateFlakes(cli, d); err != nil {
		return err
	}
	if err := CheckShares(cli, d.Name, d.Spec, d.Existing); err != nil {
		return err
	}
	if d.Flake == nil || d.DryRun {
		return nil
	}
	if err := d.Validate(); err != nil {
		return err
	}
	return d.provideFlake(cli)
}

// provideFlake sends the derivation of an evaluated flake to the host of the VM, unless the cluster has the system.
func (d *VM) provideFlake(cli *cmdclient.Client) error {
	flake := d.Spec.GetFlake()
	if d.Existing == nil {
		return d.Flake.Provide(cli, d.Name, d.Spec, []string{d.expectedHost(cli)})
	}

	// With the old origin, an update that changes nothing else makes no generation.
	old := d.Existing.Spec.GetFlake()
	if vmspec.SameSystem(old, flake) && !rollout.LacksSystem(d.Existing) {
		flake.Derivation = old.Derivation
		flake.SourceNode = old.SourceNode
		return nil
	}
	return d.Flake.Provide(cli, d.Name, d.Spec, rollout.SourceHosts(d.Existing, flake))
}

// expectedHost returns the host that a new VM would get, or "". The creation reports the errors, and works with any source node.
func (d *VM) expectedHost(cli *cmdclient.Client) string {
	// A repeated request must be the same as the first, which may have created the VM.
	if cli.Flags.RequestID != "" {
		if vm, err := cli.GetVM(d.Name); err == nil {
			return vm.Spec.GetFlake().GetSourceNode()
		}
	}
	if d.TakeOver != nil {
		return d.TakeOver.Node
	}

	create := &blixardv1.CreateVMRequest{Name: d.Name, Project: d.Project, Spec: d.Spec, ReuseOriginals: d.ReuseOriginals}
	change := &blixardv1.VMChange{Request: &blixardv1.VMChange_Create{Create: create}}
	plan, err := cli.API.VM.PlanVMs(cli.Context(), &blixardv1.PlanVMsRequest{Changes: []*blixardv1.VMChange{change}})
	if err != nil || len(plan.Outcomes) != 1 {
		return ""
	}
	return plan.Outcomes[0].Node
}

// EvaluateFlakes gives drafts the systems of their flakes, and sends no file. It leaves out the drafts that have the
// system for their reference, attribute and imports.
func EvaluateFlakes(cli *cmdclient.Client, drafts ...*VM) error {
	// The VMs of one request are evaluated at the same time.
	type batch struct{ ref, require string }
	var order []batch
	batches := map[batch][]*VM{}
	for _, d := range drafts {
		if !d.needsEvaluation() {
			continue
		}
		ref, err := d.checkFlake()
		if err != nil {
			return err
		}

		key := batch{ref, output.Labels(d.Spec.Require)}
		if batches[key] == nil {
			order = append(order, key)
		}
		batches[key] = append(batches[key], d)
	}

	flakes := map[string]*Flake{}
	for _, key := range order {
		if flakes[key.ref] == nil {
			flakes[key.ref] = NewFlake(key.ref, batches[key][0].FlakeOptions)
		}
		if err := evaluateBatch(cli, flakes[key.ref], batches[key]); err != nil {
			return err
		}
	}
	return nil
}

func (d *VM) needsEvaluation() bool {
	flake := d.Spec.GetFlake()
	if flake.GetRef() == "" { // the spec must have the system itself
		return false
	}

	inputs := func(f *blixardv1.Flake) *blixardv1.Flake {
		return &blixardv1.Flake{Ref: f.GetRef(), Attribute: f.GetAttribute(), Imports: f.GetImports()}
	}
	return !proto.Equal(inputs(flake), inputs(d.evaluated))
}

// checkFlake finds the mistakes that show before the evaluation, and returns the reference with an absolute path.
func (d *VM) checkFlake() (string, error) {
	// The server would refuse this too, but only after the evaluation.
	if d.Existing != nil && !vmspec.NixBuilt(d.Existing.Spec) {
		return "", d.Locate(apierr.PublicDetail(text.Invalid("spec", text.KindChanged)))
	}

	flake := d.Spec.GetFlake()
	flake.StorePath = ""
	flake.Config = nil
	if invalid := resource.ValidateVM(d.Name, d.Labels, d.Spec); invalid != nil && invalid.MessageKey != text.FlakeMissing.Name {
		return "", d.Locate(invalid)
	}
	if strings.Contains(flake.Ref, "#") {
		return "", d.Locate(&blixardv1.Error{Field: "spec.flake.ref", Message: "the reference has a '#'", Advice: "move the rest to flake.attribute"})
	}

	local, isLocal := nixflake.ParseLocalRef(flake.Ref)
	if !isLocal {
		return flake.Ref, checkFlakeRef("flake.ref "+flake.Ref, flake.Ref)
	}
	path := local.Path
	if !filepath.IsAbs(path) {
		path = filepath.Join(d.dir, path)
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return "", fmt.Errorf("find the flake %s: %w", flake.Ref, err)
	}
	local.Path = path
	return local.String(), nil
}

// evaluateBatch evaluates drafts that require the same labels.
func evaluateBatch(cli *cmdclient.Client, flake *Flake, drafts []*VM) error {
	req := &blixardv1.EvaluateFlakeRequest{
		Require:    drafts[0].Spec.Require,
		Attributes: map[string]string{},
		Imports:    map[string]*blixardv1.ImportedPaths{},
	}
	for _, d := range drafts {
		req.Attributes[d.Name] = d.Spec.GetFlake().Attribute
		req.Imports[d.Name] = &blixardv1.ImportedPaths{Paths: d.Spec.GetFlake().Imports}
		SetInterfaceChanges(req, d.Name, d.Spec.GetFlake().InterfaceChanges)
	}
	result, err := evaluateWithInterfaces(cli, flake, req, drafts)
	if err != nil {
		return err
	}

	for _, d := range drafts {
		i := slices.IndexFunc(result.VMs, func(vm *blixardv1.FlakeVM) bool { return vm.Name == d.Name })
		if i < 0 {
			return fmt.Errorf("the evaluation has not returned the VM %s", d.Name)
		}
		vm := result.VMs[i]
		if vm.Spec.GetFlake().StorePath == "" {
			return OtherSystemError(vm)
		}

		changesOnlyImports := d.KeepsOptions || d.evaluated.GetRef() == d.Spec.GetFlake().Ref
		if len(vm.Options) > 0 && !changesOnlyImports {
			flake.Warn(cli, "Only 'blixard deploy' of the flake applies %s.", strings.Join(vm.Options, ", "))
		}
		flake.WarnAboutVM(cli, vm, d.Existing, d.TakeOver != nil)

		earlier := d.Spec.GetFlake().InterfaceChanges
		d.Spec.Source = vm.Spec.Source
		removed := AttachInterfaces(d.Spec, earlier)
		if err := keepPortsAndAliases(d.Name, d.Spec, removed); err != nil {
			return err
		}
		d.Flake = flake
		d.FlakeVM = vm
		d.evaluated = proto.CloneOf(d.Spec.GetFlake())
	}
	return nil
}

// OtherSystemError returns the error for a VM that was not evaluated, because the hosts have another architecture.
func OtherSystemError(vm *blixardv1.FlakeVM) *failure.Failure {
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine(fmt.Sprintf("the VM %s is for %s, and the hosts have another system", vm.Name, vm.System)),
		Next: "require a label of suitable hosts with --require KEY=VALUE or blixard.vms.NAME.require; a deploy can also --skip the VM",
	}
}

// ParseTakeOver returns the directory of a VM for --take-over NODE[:DIR], or nil.
func ParseTakeOver(flag, vm string) *blixardv1.TakeOver {
	if flag == "" {
		return nil
	}
	node, dir, _ := strings.Cut(flag, ":")
	return &blixardv1.TakeOver{Node: node, Directory: filepath.Join(cmp.Or(dir, bootspec.MicrovmStateDir), vm)}
}
