package deploy

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/nixflake/eval"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// keptImports returns the imports of a flake that a deploy keeps for a service, whose VM may be nil. Only a service that
// --only names returns to an original, because --reuse-original may be meant for another VM. With --unshare, that flag
// only permits the import, so that the command can be repeated.
func (c *Cmd) keptImports(cli *cmdclient.Client, service string, vm *blixardv1.VM, flake *blixardv1.Flake) []*blixardv1.ImportedPath {
	isImported := func(path string) bool { return slices.Contains(cmdclient.CleanPaths(c.Unshare), path) }
	returned := draft.ReturnedPaths(vm, flake, slices.DeleteFunc(c.Originals(), isImported))
	if slices.Contains(c.Only, service) {
		return draft.WithoutImports(flake.Imports, returned)
	}

	if c.selects(service) {
		draft.WarnOfKeptImports(cli.Err, service, returned, "add --only "+service)
	}
	return flake.Imports
}

// addImports adds the paths of --unshare to the imports of the new VMs that use them, and reports whether there are any.
func (c *Cmd) addImports(
	cli *cmdclient.Client, result *eval.Result, existing map[string]*blixardv1.VM, imports map[string]*blixardv1.ImportedPaths,
) (hasAdded bool, _ error) {
	pathsByVM, err := c.assignUnshared(result)
	if err != nil {
		return false, err
	}

	for _, vm := range result.VMs {
		paths := pathsByVM[vm.Name]
		switch {
		case len(paths) == 0:
			continue
		case existing[vm.Name] != nil:
			return false, &failure.Failure{
				Code: failure.ExitConflict,
				What: output.OneLine(fmt.Sprintf("--unshare %s is for a take-over, and the VM %s exists already", paths[0], vm.Name)),
				Next: output.OneLine(fmt.Sprintf("run 'blixard vm unshare %s %s'", existing[vm.Name].Name, advice.Word(paths[0]))),
			}
		}

		importer := draft.Importer{Name: vm.Name, Flake: vm.Spec.GetFlake(), TakeOver: draft.ParseTakeOver(c.TakeOver, vm.Name)}
		planned, err := importer.Plan(cli, paths)
		if err != nil {
			return false, err
		}
		draft.DescribeImports(textOutput(cli), vm.Name, planned)
		imports[vm.Name] = &blixardv1.ImportedPaths{Paths: draft.WithImports(nil, planned)}
		hasAdded = true
	}
	return hasAdded, nil
}

// assignUnshared returns the paths of --unshare that each VM still uses in place.
func (c *Cmd) assignUnshared(result *eval.Result) (map[string][]string, error) {
	pathsByVM := map[string][]string{}
	for _, path := range cmdclient.CleanPaths(c.Unshare) {
		isKnown := false
		for _, vm := range result.VMs {
			config := vm.Spec.GetFlake().GetConfig()
			if slices.Contains(bootspec.MountSources(config), path) {
				pathsByVM[vm.Name] = append(pathsByVM[vm.Name], path)
				isKnown = true
			}
			isKnown = isKnown || nixflake.CheckImport(config, path) == nil // it is imported already
		}
		if isKnown {
			continue
		}

		refusal := &failure.Failure{
			Code: failure.ExitNotFound,
			What: output.OneLine("--unshare " + path + ": no selected VM has a share or an image with this source"),
			Next: "name the path on the host, as in microvm.shares.*.source or microvm.volumes.*.image; nothing was changed",
		}
		if len(result.VMs) == 1 {
			refusal.Why = output.OneLine(nixflake.CheckImport(result.VMs[0].Spec.GetFlake().GetConfig(), path).Error())
		}
		return nil, refusal
	}
	return pathsByVM, nil
}
