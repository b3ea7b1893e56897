package deploy

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

const flakeFile = "flake.nix"

// source is what a deploy has read. At most one of files and flake is set.
type source struct {
	project *rollout.Project
	// origin tells sources apart: see rollout.Owner.
	origin string
	files  *specfile.Project
	flake  string  // a reference
	nix    Builder // with --build-here
	// unreadable is as in EvaluateFlakeResponse.
	unreadable []string
	builtIn    *BuiltIn // or nil
	// confirm returns an error unless the user accepts a plan.
	confirm func(*cmdclient.Client, *blixardv1.DeployPlan) error
}

func (src *source) noun() string {
	if src.flake != "" {
		return "flake"
	}
	return "file"
}

func (src *source) close() {
	if src.nix != nil {
		src.nix.Close()
	}
}

// findFiles returns the files of the one source that the arguments name. A remote flake has none.
func (c *Cmd) findFiles() ([]string, error) {
	if len(c.File) > 0 {
		return c.File, nil
	}

	path := cmp.Or(strings.TrimPrefix(c.Source, "path:"), ".")
	info, err := os.Stat(path)
	if err == nil {
		if info.IsDir() {
			return findInDirectory(path)
		}
		return []string{path}, nil
	}

	isRemoteFlake := strings.Contains(path, ":")
	if isRemoteFlake {
		return nil, nil
	}
	if path == "down" || path == "rollback" {
		return nil, failure.Usagef("there is no directory %s: use 'blixard deploy --%[1]s'", path)
	}
	return nil, &failure.Failure{
		Code: failure.ExitUsage,
		What: "cannot deploy " + path,
		Why:  err.Error(),
		Next: "name a directory, a file, or a remote flake such as github:OWNER/NAME",
	}
}

// findInDirectory returns the files of a directory's source. It returns an error unless there is exactly one source.
func findInDirectory(dir string) ([]string, error) {
	var sources [][]string
	_, specFiles := project.Find(dir)
	composeFiles, err := project.ComposeFiles(dir)
	if err != nil {
		return nil, err
	}
	if len(composeFiles) > 0 {
		sources = append(sources, composeFiles)
	}
	if len(specFiles) > 0 {
		sources = append(sources, specFiles)
	}
	flake := filepath.Join(dir, flakeFile)
	if _, err := os.Stat(flake); err == nil {
		sources = append(sources, []string{flake})
	}

	switch len(sources) {
	case 0:
		return nil, &failure.Failure{
			Code: failure.ExitUsage,
			What: project.RealPath(dir) + " has no compose.yaml, flake.nix or *.blixard.yaml",
			Next: "name a file with -f; --down and --rollback also work with --project NAME alone",
		}
	case 1:
		return sources[0], nil
	}

	var choices []string
	for _, files := range sources {
		choices = append(choices, "'blixard deploy -f "+output.OneLine(strings.Join(files, " -f "))+"'")
	}
	return nil, &failure.Failure{
		Code: failure.ExitUsage,
		What: project.RealPath(dir) + " has several sources",
		Next: "run " + strings.Join(choices, " or "),
	}
}

// openSource finds the source, and reads it as far as that needs no cluster.
func (c *Cmd) openSource(ctx context.Context, openBuilder BuilderOpener) (*source, error) {
	src := &source{project: &rollout.Project{Name: c.Project}, confirm: c.confirm}
	namesOnlyProject := c.Project != "" && c.Source == "" && len(c.File) == 0
	if namesOnlyProject && !c.usesServices() {
		return src, nil
	}

	files, err := c.findFiles()
	if err != nil {
		return nil, err
	}

	hasFlakeFile := slices.ContainsFunc(files, func(file string) bool { return filepath.Base(file) == flakeFile })
	isRemoteFlake := len(files) == 0
	if hasFlakeFile || isRemoteFlake {
		err = c.openFlake(src, files, openBuilder)
	} else {
		err = c.loadFiles(ctx, src, files)
	}
	if err != nil {
		return nil, err
	}
	return src, nil
}

// openFlake makes src a flake, which readFlake evaluates later. A remote flake has no files.
func (c *Cmd) openFlake(src *source, files []string, openBuilder BuilderOpener) error {
	switch len(files) {
	case 0:
		src.flake = c.Source
		src.origin, _, _ = strings.Cut(c.Source, "?")
	case 1:
		src.flake = project.RealPath(filepath.Dir(files[0]))
		src.origin = filepath.Join(src.flake, flakeFile)
	default:
		return failure.Usagef("-f names a flake and other files: deploy them separately")
	}

	hasFlagForFiles := c.Pull || c.Build || len(c.Profile) > 0 || len(c.EnvFile) > 0 || len(c.AllowPath) > 0
	if hasFlagForFiles {
		return failure.Usagef("--pull, --build, --profile, --env-file and --allow-path are not for flakes, and the source is %s", src.origin)
	}

	if !c.BuildHere {
		return nil
	}
	var err error
	src.nix, err = openBuilder(c.Nix)
	return err
}

// loadFiles reads compose files or spec files into src.
func (c *Cmd) loadFiles(ctx context.Context, src *source, files []string) error {
	isSpec := project.IsSpecFile(files[0])
	hasFlagForFlakes := c.BuildHere || c.TakeOver != ""
	skipsBootCheckOfCompose := !c.BootCheck && !isSpec // a spec file may have NixOS guests
	if hasFlagForFlakes || skipsBootCheckOfCompose {
		return failure.Usagef("--build-here, --take-over and --no-boot-check are for flakes, and the source is %s", files[0])
	}

	// All spec files of a directory are one source.
	src.origin = project.RealPath(files[0])
	if isSpec {
		src.origin = filepath.Join(filepath.Dir(src.origin), "*.blixard.yaml")
	}

	loaded, err := project.Load(ctx, project.Options{
		Files:      files,
		Name:       c.Project,
		Profiles:   c.Profile,
		Services:   slices.Concat(c.up.Services, c.Only),
		EnvFiles:   c.EnvFile,
		AllowPaths: c.AllowPath,
	})
	if err != nil {
		return err
	}
	src.files = loaded
	src.project = deploy.ProjectOf(loaded)
	return c.selectServices(loaded)
}

func (c *Cmd) selection() *blixardv1.VMSelection {
	return &blixardv1.VMSelection{Only: c.Only, Skip: c.Skip}
}

// selects reports whether --only and --skip include a service.
func (c *Cmd) selects(name string) bool {
	isWanted := len(c.Only) == 0 || slices.Contains(c.Only, name)
	return isWanted && !slices.Contains(c.Skip, name)
}

// resolve completes the project with what depends on the cluster, and applies --only, --skip and --require.
func (c *Cmd) resolve(cli *cmdclient.Client, src *source) error {
	if !c.usesServices() {
		return nil
	}
	if err := src.checkReservedNames(); err != nil {
		return err
	}

	existing, err := deployedServices(cli, src.project.Name)
	if err != nil {
		return err
	}
	names := src.serviceNames(existing)
	if len(c.up.Services) > 0 { // as in Compose, the orphans are not skipped
		names = src.serviceNames(nil)
	}
	if err := c.checkSelection(src, names); err != nil {
		return err
	}

	for _, service := range src.project.Services {
		proto.Merge(service.Spec, &blixardv1.VMSpec{Require: c.Require})
	}
	if src.files != nil {
		if err := c.resolveFiles(cli, src.files, existing); err != nil {
			return err
		}
		src.project = deploy.ProjectOf(src.files)
	}

	src.project.Skipped = c.skippedServices(src, names, existing)
	c.up.applyTo(src.project)
	return nil
}

// checkReservedNames keeps a source from posing as the ingress, which the hosts let into each network with a domain,
// or as a service of another project.
func (src *source) checkReservedNames() error {
	if src.project.Name == bootspec.IngressProject && src.builtIn == nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the project " + bootspec.IngressProject + " is reserved for 'blixard ingress enable'",
			Next: "give the project another name",
		}
	}

	for _, service := range src.project.Services {
		for _, container := range bootspec.Containers(service.Spec) {
			owner, _, hasOwner := strings.Cut(container.Spec.Service, "/")
			if hasOwner && owner != src.project.Name {
				return &failure.Failure{
					Code: failure.ExitUsage,
					What: output.OneLine(fmt.Sprintf("the service %s of %s is reserved for the project %s", container.Spec.Service, service.Name, owner)),
					Next: "remove the field service, or use a name without another project",
				}
			}
		}
	}
	return nil
}

// skippedServices returns the names of the services that the flags or the source leave out, so that their VMs stay as they are.
func (c *Cmd) skippedServices(src *source, names []string, existing map[string]*blixardv1.VM) (skipped []string) {
	for _, name := range names {
		// A configuration that can't be evaluated and has no VM may be a host, and so not a service at all.
		if slices.Contains(src.unreadable, name) && existing[name] == nil {
			continue
		}
		if !c.selects(name) || slices.Contains(src.project.Skipped, name) {
			skipped = append(skipped, name)
		}
	}
	return skipped
}

// deployedServices returns one VM or container of each service that a project has in the cluster.
func deployedServices(cli *cmdclient.Client, projectName string) (map[string]*blixardv1.VM, error) {
	all, err := cli.ListProject(projectName, freshRead)
	if err != nil {
		return nil, err
	}

	var replicas []*blixardv1.VM
	for _, vm := range all.Vms {
		switch {
		case projectName == "" || !rollout.IsInProject(vm, projectName):
		case rollout.RecordOf(vm.Annotations).Pod:
			replicas = append(replicas, vm.Containers...)
		default:
			replicas = append(replicas, vm)
		}
	}

	existing := map[string]*blixardv1.VM{}
	for _, vm := range replicas {
		// A VM with a live share is preferred, because such a share is never replaced.
		service := rollout.RecordOf(vm.Annotations).Service
		if existing[service] == nil || len(vm.Spec.Shares) > 0 {
			existing[service] = vm
		}
	}
	return existing, nil
}

// serviceNames returns the sorted names of all services, in the source or in the cluster.
func (src *source) serviceNames(existing map[string]*blixardv1.VM) []string {
	names := slices.Concat(src.project.Skipped, src.unreadable)
	for name := range existing {
		names = append(names, name)
	}
	for _, service := range src.project.Services {
		names = append(names, service.Name)
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// checkSelection rejects an unknown service in --only or --skip. A mistyped --skip would change the VM that it should protect.
func (c *Cmd) checkSelection(src *source, services []string) error {
	for _, name := range slices.Concat(c.Only, c.Skip) {
		if !slices.Contains(services, name) {
			return &failure.Failure{
				Code: failure.ExitNotFound,
				What: fmt.Sprintf("neither the %s nor its project has a service named %q", src.noun(), name),
				Why:  "the services are " + output.OneLine(strings.Join(services, ", ")),
				Next: "correct --only or --skip; nothing was changed",
			}
		}
	}
	return nil
}

// resolveFiles keeps the selected services of compose files or spec files, and completes their specs.
func (c *Cmd) resolveFiles(cli *cmdclient.Client, files *specfile.Project, existing map[string]*blixardv1.VM) error {
	files.Select(c.selects)
	if err := project.Resolve(cli, files, existing, c.imageOptions()); err != nil {
		return err
	}

	// With --pull, the images come before the plan, because it must show a moved tag. A build runs the
	// project's commands on this machine, so it waits for the question.
	if c.Pull {
		return project.PullAhead(cli, files, c.imageOptions())
	}
	return nil
}

func (c *Cmd) imageOptions() project.ImageOptions {
	options := c.up.Images
	if c.Build {
		options.Build = project.BuildAlways
	}
	if c.Pull {
		options.Pull = blixardv1.PullPolicy_PULL_POLICY_ALWAYS
		options.PullBases = true
	}
	return options
}

// refreshedLater returns the services whose images each deploy pulls or builds again. That happens
// after the question, so the first plan can't show the result.
func (c *Cmd) refreshedLater(src *source) (names []string) {
	if src.files == nil || !c.usesServices() {
		return nil
	}

	images := c.imageOptions()
	for _, service := range src.files.Services {
		getsNewBases := images.PullBases && service.Build != nil
		if images.ForcesPull(service) || images.ForcesBuild(service) || getsNewBases {
			names = append(names, service.Name)
		}
	}
	return names
}

// provide gives the cluster the images, files and builds of a plan.
func (c *Cmd) provide(cli *cmdclient.Client, src *source, plan *rollout.Plan) error {
	if src.files != nil {
		return project.Provide(cli, src.files, c.imageOptions())
	}
	if src.nix == nil {
		return nil
	}

	for _, group := range plan.Groups {
		needsBuild := slices.ContainsFunc(group.VMs, func(change *rollout.Change) bool { return change.Build })
		if !needsBuild {
			continue
		}
		cli.RenewTimeout(cmdclient.BuildTimeout)
		if err := src.nix.UploadClosure(cli, group.Name, group.Spec.GetFlake()); err != nil {
			return err
		}
	}
	return nil
}

// readFlake evaluates a flake, and sets the project of its source.
func (c *Cmd) readFlake(cli *cmdclient.Client, src *source) error {
	flake, err := c.evaluateFlake(cli, src)
	if err != nil {
		return err
	}
	src.project.Name = cmp.Or(c.Project, flake.Project)
	if err := c.checkFlake(src, flake); err != nil {
		return err
	}

	src.project.Skipped = flake.Skipped
	src.project.Partial = len(flake.Unreadable) > 0
	src.unreadable = flake.Unreadable
	for _, vm := range flake.Vms {
		src.project.Services = append(src.project.Services, &rollout.Service{
			Name:        vm.Name,
			Spec:        vm.Spec,
			Replicas:    vm.Replicas,
			DependsOn:   rollout.DependenciesOf(vm),
			BuildInputs: vm.BuildInputs,
			TakeOver:    draft.ParseTakeOver(c.TakeOver, vm.Name),
		})
	}
	return nil
}

// checkFlake returns an error if a flake is empty, or does not fit --project or --prune.
func (c *Cmd) checkFlake(src *source, flake draft.EvaluatedFlake) error {
	isEmpty := len(flake.Vms)+len(flake.Skipped)+len(flake.Unreadable) == 0
	switch {
	case flake.Project != "" && flake.Project != src.project.Name:
		return failure.Usagef("--project is %s, and blixard.project of the flake is %q: leave out --project", c.Project, flake.Project)
	case c.Prune && src.project.Name == "":
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--prune needs a name for the project",
			Why:  "without one, a flake would delete the VMs of other flakes",
			Next: `set blixard.project = "NAME" in the flake, or use --project NAME`,
		}
	case c.Prune && len(flake.Unreadable) > 0:
		return &failure.Failure{
			Code: failure.ExitError,
			What: "--prune needs the names of all VMs in the flake",
			Why:  "nixosConfigurations." + output.OneLine(flake.Unreadable[0]) + " can't be evaluated, and may contain VMs",
			Next: "correct it, or leave out --prune; nothing was changed",
		}
	case isEmpty && flake.Project == "":
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: "the flake " + src.flake + " has no VMs",
			Next: "add them to blixard.vms, to microvm.vms of a host, or to nixosConfigurations with the module of microvm.nix",
		}
	}
	return nil
}

// evaluateFlake evaluates a flake on this machine with --build-here, and otherwise uploads it to a host.
func (c *Cmd) evaluateFlake(cli *cmdclient.Client, src *source) (draft.EvaluatedFlake, error) {
	if src.nix != nil {
		// Private inputs need the user's files and keys, so this Nix can't be confined as that of a host is.
		warning := "Warning: with --build-here, " + output.OneLine(src.flake) + " can read all your files, and send them elsewhere."
		if err := cli.RequireConsent("Evaluate this flake?", []string{warning}); err != nil {
			return draft.EvaluatedFlake{}, err
		}
		return src.nix.EvaluateFlake(cli.Context(), src.flake, c.selection())
	}

	vm := draft.New("")
	if err := vm.SetFlake("deploy", src.flake); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	if err := vm.ResolveImages(cli); err != nil {
		return draft.EvaluatedFlake{}, err
	}

	request := &blixardv1.EvaluateFlakeRequest{Flake: vm.Spec.GetFlake(), Require: c.Require, Selection: c.selection()}
	return draft.EvaluateFlake(cli, request)
}
