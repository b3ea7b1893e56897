package nix

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Project is the result of evaluating a user's flake.
type Project struct {
	// Name is the output blixard.project.
	Name string
	// LockedRef always refers to the evaluated version. A packed flake has none.
	LockedRef string
	VMs       []ProjectVM
	// Skipped has the names of the VMs that the selection leaves out.
	Skipped []string
	// Unreadable has the nixosConfigurations that the selection leaves out, and that can't be evaluated.
	Unreadable []string
}

// Selection selects VMs by their names. The zero value selects all.
type Selection struct{ Only, Skip []string }

// Includes reports whether a name is selected.
func (s Selection) Includes(name string) bool {
	isListed := len(s.Only) == 0 || slices.Contains(s.Only, name)
	return isListed && !slices.Contains(s.Skip, name)
}

// ProjectVM is a VM of a Project.
type ProjectVM struct {
	Name, Attribute       string
	Derivation, StorePath string
	// Config is nil for a package that is a runner.
	Config *nixflake.Config
	// Options are those of nixflake/modules/core/deploy-options.nix.
	Options map[string]any
	// BuildInputs are the packages that the VM is built from.
	BuildInputs []string
}

// Evaluate returns the selected VMs of a flake, or only Flake.attribute without its build inputs. open
// opens a packed flake.
func (b *Builder) Evaluate(
	ctx context.Context, flake *blixardv1.Flake, selection Selection, open func(digest string) (io.ReadCloser, error),
) (_ *Project, err error) {
	files, err := nixflake.RenderQueries(flake)
	if err != nil {
		return nil, err
	}

	if err := b.evaluations.acquireSlot(ctx, nil); err != nil {
		return nil, err
	}
	defer b.evaluations.releaseSlot()
	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()

	work, err := os.MkdirTemp(b.workRoot(), "evaluate-")
	if err != nil {
		return nil, fmt.Errorf("create a work directory: %w", wrapDiskFull(err))
	}
	defer func() { err = errors.Join(err, removeAll(work)) }()

	e := evaluation{Builder: b, dir: filepath.Join(work, "flake")}
	j := b.newJob(Request{Files: files, Open: open})
	if err := j.writeFlake(ctx, e.dir); err != nil {
		return nil, wrapDiskFull(err)
	}
	if _, err := e.runNix(ctx, "locking the flake's inputs", "flake", "lock", "--refresh", pathRef(e.dir)); err != nil {
		return nil, err
	}

	if flake.Attribute == "" {
		return e.describeProject(ctx, selection)
	}
	vm, err := e.describeVM(ctx, flake.Attribute)
	return &Project{VMs: []ProjectVM{vm}}, err
}

// evaluation is a locked flake of nixflake.RenderQueries.
type evaluation struct {
	*Builder
	dir string
}

func (e evaluation) runNix(ctx context.Context, what string, args ...string) (string, error) {
	return e.evaluationOutput(ctx, command{
		what:      what,
		program:   e.tools.nix,
		args:      append(args, flakeOptions...),
		dir:       e.dir,
		memoryMiB: e.cfg.MemoryMiB,
	})
}

// queryFlake calls a function of nixflake/modules/user-flake.nix, and decodes its value into result. what names that
// value in errors.
func (e evaluation) queryFlake(ctx context.Context, what string, result any, function string, args ...string) error {
	query, err := nixflake.Query(e.system, function, args...)
	if err != nil {
		return err
	}

	out, err := e.runNix(ctx, "the evaluation of "+what, "eval", "--json", pathRef(e.dir)+"#lib", "--apply", query)
	if err != nil {
		return err
	}

	if err := json.Unmarshal([]byte(out), result); err != nil {
		return fmt.Errorf("%s has a value of the wrong type: %w", what, err)
	}
	return nil
}

func (e evaluation) describeProject(ctx context.Context, selection Selection) (*Project, error) {
	var index struct {
		Project, LockedRef       string
		Declared, Configurations []string
	}
	if err := e.queryFlake(ctx, "the flake", &index, "index"); err != nil {
		return nil, err
	}
	attributes, unreadable, err := e.findAttributes(ctx, index.Declared, index.Configurations, selection)
	if err != nil {
		return nil, err
	}

	project := &Project{Name: index.Project, LockedRef: index.LockedRef, Unreadable: unreadable}
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		if !selection.Includes(name) {
			project.Skipped = append(project.Skipped, name)
			continue
		}

		vm, err := e.describeVM(ctx, attributes[name])
		if err != nil {
			return nil, err
		}

		inputs, err := e.listClosure(ctx, vm.Derivation)
		if err != nil {
			return nil, err
		}
		vm.BuildInputs = nixflake.Packages(inputs)
		project.VMs = append(project.VMs, vm)
	}
	return project, nil
}

// findAttributes returns the attributes of all VMs by their names, and Project.Unreadable.
func (e evaluation) findAttributes(
	ctx context.Context, declared, configurations []string, selection Selection,
) (attributes map[string]string, unreadable []string, _ error) {
	attributes = map[string]string{}
	var firstFailure error // of an unreadable configuration
	for _, configuration := range configurations {
		if slices.Contains(declared, configuration) {
			continue
		}

		// A configuration that is not selected may be broken.
		var found []string
		err := e.queryFlake(ctx, "nixosConfigurations."+configuration, &found, "attributesIn", configuration)
		if err != nil {
			if selection.Includes(configuration) || ctx.Err() != nil {
				return nil, nil, err
			}
			unreadable = append(unreadable, configuration)
			if firstFailure == nil {
				firstFailure = err
			}
		}

		if err := addAttributes(attributes, found, selection); err != nil {
			return nil, nil, err
		}
	}

	for _, name := range declared {
		if attributes[name] == "" {
			attributes[name] = name
		}
	}

	// An unreadable configuration may define a requested VM that was not found.
	isMissing := func(name string) bool { return attributes[name] == "" }
	if firstFailure != nil && slices.ContainsFunc(selection.Only, isMissing) {
		return nil, nil, firstFailure
	}
	return attributes, unreadable, nil
}

// addAttributes adds attributes under the names of their VMs. Only the name of a selected VM must be unique.
func addAttributes(byName map[string]string, attributes []string, selection Selection) error {
	for _, attribute := range attributes {
		name := nameOf(attribute)
		if byName[name] != "" && selection.Includes(name) {
			return fmt.Errorf("the flake has two VMs named %s: %s and %s", name, byName[name], attribute)
		}
		byName[name] = attribute
	}
	return nil
}

// nameOf returns the name of a VM, which is the last part of its attribute.
func nameOf(attribute string) string { return attribute[strings.LastIndexByte(attribute, '.')+1:] }

func (e evaluation) describeVM(ctx context.Context, attribute string) (ProjectVM, error) {
	vm := ProjectVM{Name: nameOf(attribute), Attribute: attribute}
	if err := e.queryFlake(ctx, "the VM "+vm.Name, &vm, "describe", vm.Name, attribute); err != nil {
		return vm, err
	}
	if !isStorePath(vm.Derivation) || !isStorePath(vm.StorePath) {
		return vm, fmt.Errorf("%w: %s is not a derivation", ErrShape, attribute)
	}
	return vm, nil
}

// BuildClosure builds an evaluated VM, or fetches it from a binary cache, and writes a Flake.closure to w.
func (b *Builder) BuildClosure(ctx context.Context, vm ProjectVM, w, progress io.Writer) error {
	progressLog := newLog()
	progressLog.addSink(newSink(progress))

	build := command{what: "the build of the VM " + vm.Name, log: progressLog}
	dir, path, err := b.realiseRoot(ctx, build, vm.Derivation+"!out")
	if err != nil {
		return err
	}
	defer discardRoot(dir)
	if _, err := checkRunner(path); err != nil {
		return err
	}

	compressed, err := zstd.NewWriter(w)
	if err != nil {
		return fmt.Errorf("compress the closure of the VM %s: %w", vm.Name, err)
	}
	exportErr := b.exportClosure(ctx, path, compressed)
	if err := compressed.Close(); err != nil {
		return errors.Join(exportErr, fmt.Errorf("write the closure of the VM %s: %w", vm.Name, err))
	}
	return exportErr
}
