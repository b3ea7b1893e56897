package vm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

type rollbackCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
	To   uint32 `placeholder:"GENERATION" help:"Generation shown by 'blixard vm history' (default: the previous one)."`
	Now  bool   `help:"Restart the VM with that spec."`
	cmdclient.ReuseFlag
}

func (c *rollbackCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeVMs("rollback", []string{c.Name}, nil, func(id, name string) (*blixardv1.VM, error) {
		old, _ := cli.GetVM(name) // the rollback reports an error
		request := &blixardv1.RollbackVMRequest{RequestId: id, Name: name, Generation: c.To, Restart: c.Now, ReuseOriginals: c.Originals()}
		vm, err := cli.API.VM.RollbackVM(cli.Context(), request)
		warnAboutNewRm(cli, old, vm)
		reportWritableLayer(cli, old, vm, realChange)
		return vm, err
	}, upToDate)
}

type historyCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
}

func (c *historyCmd) Run(cli *cmdclient.Client) error {
	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}
	history, err := cli.API.VM.ListVMGenerations(cli.Context(), &blixardv1.ListVMGenerationsRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return cli.Print(history, historyTable(vm, history.GetGenerations()))
}

// historyTable lists the generations of a VM, newest first.
func historyTable(vm *blixardv1.VM, generations []*blixardv1.VMGeneration) output.Table {
	t := output.Table{
		Head: []string{"GENERATION", "STATE", "WHAT", "MEMORY", "SIZE", "REPLACED"},
		Wide: []string{"RUNNER"},
	}
	for _, generation := range generations {
		memory := "default"
		if bytes := generation.GetSpec().GetMemoryBytes(); bytes > 0 {
			memory = output.Size(bytes)
		}
		size := ""
		if bytes := generation.GetBuild().GetSizeBytes(); bytes > 0 {
			size = output.Bytes(bytes)
		}

		number := fmt.Sprint(generation.GetGeneration())
		t.AddRow(number,
			number,
			generationState(vm, generation.GetGeneration()),
			sourceText(generation.GetSpec()),
			memory,
			size,
			output.Age(generation.GetReplaceTime()),
			generation.GetBuild().GetPath(),
		)
	}

	if len(generations) > 1 {
		t.Notes = []string{fmt.Sprintf("'blixard vm rollback %s [--to GENERATION]' restores an earlier spec.", vm.GetName())}
	}
	return t
}

// generationState returns the STATE column for a generation, such as "newest, running".
func generationState(vm *blixardv1.VM, generation uint32) string {
	var states []string
	isNewest := generation == vm.GetGeneration()
	if isNewest {
		states = append(states, "newest")
	}
	if generation == vm.GetStatus().GetGeneration() && isRunning(vm) {
		states = append(states, "running")
	}

	hostBuilds := vmview.UsesNix(vm) && vmview.ShouldRun(vm)
	if isNewest && hostBuilds {
		if vm.GetStatus().GetBuild().GetMessage() != "" {
			states = append(states, "build failed")
		} else if vmview.NeedsBuild(vm) {
			states = append(states, "building")
		}
	}
	return strings.Join(states, ", ")
}

// sourceText returns a short description of the source that a spec boots.
func sourceText(spec *blixardv1.VMSpec) string {
	switch {
	case spec.GetFlake() != nil:
		return flakeText(spec.GetFlake())
	case spec.GetNixos() != nil:
		return nixosText(spec.GetNixos())
	case bootspec.IsPod(spec):
		return podText(spec)
	case spec.GetImage() != nil:
		return "image " + spec.GetImage().GetReference()
	case spec.GetBoot().GetProgram().GetImage() != "":
		return "image " + spec.GetBoot().GetProgram().GetImage()
	case spec.GetBoot() != nil:
		return "kernel " + shortDigest(spec.GetBoot().GetKernel())
	case spec.GetProcess() != nil:
		return "process " + spec.GetProcess().GetArgv()[0]
	}
	return ""
}

func flakeText(flake *blixardv1.Flake) string {
	from := output.OneLine(flake.GetRef())
	if attribute := flake.GetAttribute(); attribute != "" {
		from += "#" + attribute
	}
	return "flake " + from
}

// nixosText names the modules that are flake parts, and counts the others.
func nixosText(nixos *blixardv1.Nixos) string {
	var parts []string
	for _, module := range nixos.GetModules() {
		if part := module.GetFlakePart(); part != "" {
			parts = append(parts, part)
		}
	}
	if custom := len(nixos.GetModules()) - len(parts); custom > 0 {
		parts = append(parts, fmt.Sprintf("%d custom", custom))
	}
	return strings.TrimSpace("nixos " + strings.Join(parts, ", "))
}

func shortDigest(image *blixardv1.ImageRef) string {
	return fmt.Sprintf("sha256:%.12s", image.GetDigest())
}

// podText lists the different images of a pod.
func podText(spec *blixardv1.VMSpec) string {
	var images []string
	for _, container := range bootspec.Containers(spec) {
		if image := sourceText(container.Spec); !slices.Contains(images, image) {
			images = append(images, image)
		}
	}
	return strings.Join(images, ", ")
}
