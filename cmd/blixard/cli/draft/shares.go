package draft

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// CheckShares refuses a new live share of this machine that has a recovery sheet. A share of the existing VM, which may be nil,
// only gets a warning: a refusal would not take the sheet from its guest, and a guest could block its own updates with such a file.
func CheckShares(cli *cmdclient.Client, name string, spec *blixardv1.VMSpec, existing *blixardv1.VM) error {
	for _, source := range sharedPaths(spec) {
		if cli.NoLocalFiles || !usesSocket(cli) { // the paths may be those of another machine
			return nil
		}
		sheet := findSharedSheet(source)
		if sheet == "" {
			continue
		}

		if !slices.Contains(sharedPaths(existing.GetSpec()), source) {
			return sheetfile.Refusal(sheet, "the live share "+source)
		}
		noun, why := sheetfile.Describe(sheet)
		warning := fmt.Sprintf("Warning: %s can read %s %s. Move it to a safe place, because %s.", name, noun, sheet, why)
		fmt.Fprintln(cli.Err, output.OneLine(warning))
	}
	return nil
}

// findSharedSheet returns a sheet in a share, or "". A share can have millions of files, and each deploy checks it. So this
// examines the top of the share, where a command would have written a sheet, and the default place.
func findSharedSheet(source string) string {
	const maxFiles = 10_000
	if path, err := sheetfile.DefaultPath(); err == nil && bootspec.Within(path, []string{source}) {
		if sheet := sheetfile.Find(filepath.Dir(path), maxFiles); sheet != "" {
			return sheet
		}
	}
	return sheetfile.Find(source, maxFiles)
}

// sharedPaths returns the absolute sources of the shares of a spec, which may be nil, and those of its flake.
func sharedPaths(spec *blixardv1.VMSpec) (paths []string) {
	for _, share := range spec.GetShares() {
		paths = append(paths, share.Source)
	}

	flake := spec.GetFlake()
	for _, mount := range flake.GetConfig().GetMounts() {
		isImported := slices.ContainsFunc(flake.Imports, func(i *blixardv1.ImportedPath) bool { return i.Path == mount.Source })
		if !isImported {
			paths = append(paths, mount.Source)
		}
	}
	return slices.DeleteFunc(paths, func(path string) bool { return !filepath.IsAbs(path) })
}
