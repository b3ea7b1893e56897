package draft

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Import is a share or an image that is to become a disk, with what its host has found there.
type Import struct {
	*blixardv1.ImportedPath
	Survey *blixardv1.InspectImportResponse
	// Inner has the shares inside of the path, which become parts of its disk.
	Inner []*blixardv1.MicrovmMount
}

// Importer chooses the imports of one VM.
type Importer struct {
	Name string
	// Flake is evaluated, and lacks the new imports.
	Flake *blixardv1.Flake
	// TakeOver is set for a new VM.
	TakeOver *blixardv1.TakeOver
	// SizeBytes is that of each disk, or 0 for a size with room to grow.
	SizeBytes uint64
	// TakenNames are those of the disks that the VM has besides the ones of Flake.
	TakenNames []string
}

// Plan has the host check and measure some paths, and returns their imports. It changes nothing.
func (im Importer) Plan(cli *cmdclient.Client, paths []string) (imports []Import, _ error) {
	taken := slices.Clone(im.TakenNames)
	for _, volume := range im.Flake.GetConfig().GetVolumes() {
		taken = append(taken, volume.Image)
	}
	for _, imported := range im.Flake.GetImports() {
		taken = append(taken, imported.Image)
	}

	config := im.Flake.GetConfig()
	for _, original := range paths {
		if slices.ContainsFunc(imports, func(earlier Import) bool { return earlier.Path == original }) {
			continue
		}
		if outer := config.OuterShare(original); outer != nil && slices.Contains(paths, outer.Source) {
			continue
		}
		if err := nixflake.CheckImport(config, original); err != nil {
			return nil, &failure.Failure{Code: failure.ExitConflict, What: output.OneLine(err.Error())}
		}

		survey, err := im.inspect(cli, original)
		if err != nil {
			return nil, im.refusal(original, err)
		}
		size := cmp.Or(im.SizeBytes, survey.SuggestedSizeBytes)
		if size < survey.MinSizeBytes {
			return nil, failure.Usagef("--size is %s, and %s needs at least %s", output.Size(size), original, output.Size(survey.MinSizeBytes))
		}

		image := diskNameFor(original, taken)
		taken = append(taken, image)
		planned := &blixardv1.ImportedPath{Path: original, Image: image, SizeBytes: size, FileCount: survey.FileCount}
		isOutside := func(mount *blixardv1.MicrovmMount) bool {
			return config.OuterShare(mount.Source).GetSource() != original
		}
		inner := slices.DeleteFunc(slices.Clone(config.GetMounts()), isOutside)
		imports = append(imports, Import{ImportedPath: planned, Survey: survey, Inner: inner})
	}
	return imports, nil
}

func (im Importer) inspect(cli *cmdclient.Client, original string) (*blixardv1.InspectImportResponse, error) {
	cli.ExtendTimeout(cmdclient.BuildTimeout)
	progress := cli.NewProgress()
	defer progress.Clear()
	progress.Set("checking %s", output.OneLine(original))

	stream, err := cli.API.VM.InspectImport(cli.Context(), &blixardv1.InspectImportRequest{Name: im.Name, TakeOver: im.TakeOver, Path: original})
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	for stream.Receive() {
		survey := stream.Msg()
		if survey.Complete {
			return survey, nil
		}
		progress.Set("checking %s: %d files, %s", output.OneLine(original), survey.FileCount, output.Bytes(survey.DataBytes))
	}
	return nil, cmp.Or(stream.Err(), errors.New("the answer of the host has ended early"))
}

// refusal names the import in the error of its inspection.
func (im Importer) refusal(original string, err error) error {
	cause := failure.AsFailure(err)
	return &failure.Failure{
		Code: cause.Code,
		What: output.OneLine(fmt.Sprintf("cannot import %s for %s", original, im.Name)),
		Why:  output.OneLine(cause.What),
		Next: cause.Next,
	}
}

// diskNameFor returns a name such as imported-var.img that is not taken. The prefix leaves the plain name to the flake.
func diskNameFor(original string, taken []string) string {
	const maxLength = 40
	base := strings.Map(func(r rune) rune {
		isAllowed := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') || ('0' <= r && r <= '9') || r == '_'
		if !isAllowed {
			return '-'
		}
		return r
	}, strings.TrimSuffix(path.Base(original), ".img"))
	base = "imported-" + base[:min(len(base), maxLength)]

	name := base + ".img"
	for number := 2; slices.Contains(taken, name); number++ {
		name = fmt.Sprintf("%s-%d.img", base, number)
	}
	return name
}

// String returns a sentence about the import.
func (i Import) String() string {
	return output.OneLine(fmt.Sprintf("%s on %s (%s) becomes the disk %s, with room for %s.",
		i.Path, i.Survey.Node, output.Bytes(i.Survey.DataBytes), i.Image, output.Size(i.SizeBytes)))
}

// DescribeImports prints what happens to the originals of a VM, and to their backups.
func DescribeImports(w io.Writer, vm string, imports []Import) {
	for _, imported := range imports {
		fmt.Fprintf(w, "%s: %s\n", vm, imported)
		for _, inner := range imported.Inner {
			sentence := fmt.Sprintf("The share %s becomes a part of that disk, and stays at %s in the guest.", inner.Source, inner.MountPoint)
			if inner.ReadOnly {
				sentence += " It stays read-only, and no longer follows the host's changes."
			}
			fmt.Fprintf(w, "%s: %s\n", vm, output.OneLine(sentence))
		}
		if inUse := imported.Survey.InUse; inUse != "" {
			fmt.Fprintf(w, "%s: The copy fails as long as %s.\n", vm, output.OneLine(inUse))
		}
	}
	if len(imports) > 0 {
		fmt.Fprintf(w, "%s: These paths get no more writes, so your own backups of them go stale. "+
			"Check that 'blixard backup status' lists the VM.\n", vm)
	}
}

// WithImports returns the imports of a flake followed by new ones.
func WithImports(present []*blixardv1.ImportedPath, added []Import) []*blixardv1.ImportedPath {
	all := slices.Clone(present)
	for _, imported := range added {
		all = append(all, imported.ImportedPath)
	}
	return all
}

// WithoutImports returns the imports of a flake except those of some paths.
func WithoutImports(present []*blixardv1.ImportedPath, paths []string) []*blixardv1.ImportedPath {
	return slices.DeleteFunc(slices.Clone(present), func(imported *blixardv1.ImportedPath) bool { return slices.Contains(paths, imported.Path) })
}

// ReturnedPaths returns the originals that a VM, which may be nil, would share again in place of its disks. For a path
// that the VM is still importing, --reuse-original only permits the copy.
func ReturnedPaths(vm *blixardv1.VM, flake *blixardv1.Flake, originals []string) (paths []string) {
	for _, imported := range flake.GetImports() {
		if slices.Contains(originals, imported.Path) && !slices.Contains(vm.GetStatus().GetImporting(), imported.Path) {
			paths = append(paths, imported.Path)
		}
	}
	return paths
}

// WarnOfKeptImports tells the user that --reuse-original does not return a VM to some paths, and how to do that.
func WarnOfKeptImports(w io.Writer, vm string, paths []string, remedy string) {
	for _, original := range paths {
		fmt.Fprintln(w, output.OneLine(fmt.Sprintf("Warning: %s keeps the disk that has replaced %s. To return it to the outdated files, %s.",
			vm, original, remedy)))
	}
}

// Reuse lets the VM of a draft use some imported paths. If it has imported one of them, it shares that again.
func (d *VM) Reuse(originals []string) error {
	d.ReuseOriginals = originals
	flake := d.Spec.GetFlake()
	remaining := WithoutImports(flake.GetImports(), ReturnedPaths(d.Existing, flake, originals))
	if len(remaining) == len(flake.GetImports()) {
		return nil
	}

	// The flake may have other changes, so only a command that names it reads it.
	if d.evaluated != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--reuse-original would give " + d.Name + " another system, with the share in place of its disk",
			Next: "add --flake REF, or use 'blixard vm rollback " + d.Name + "' with the same flag",
		}
	}
	flake.Imports = remaining
	return nil
}
