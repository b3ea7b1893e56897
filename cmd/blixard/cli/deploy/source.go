package deploy

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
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
	// origin and repository tell sources apart: see rollout.Owner.
	origin, repository string
	files              *specfile.Project
	flake              string // a reference
	// flakes has the flake of each service with one.
	flakes map[string]*draft.Flake
	// leftOut names the configurations of a flake that are broken, or for other hosts.
	leftOut []string
	// missing names those of leftOut that the user may have wanted.
	missing []string
	// edits compares the local directories with their volumes.
	edits   project.Edits
	builtIn *BuiltIn // or nil
}

func (src *source) noun() string {
	if src.flake != "" {
		return "flake"
	}
	return "file"
}

func (src *source) uploadsNoun() string {
	if src.flake != "" {
		return "derivations"
	}
	return "images"
}

// findFiles returns the files of the one source that the arguments name. A flake with a scheme or a query has none,
// because its reference means more than a directory.
func (c *Cmd) findFiles() ([]string, error) {
	if len(c.File) > 0 {
		return c.File, nil
	}

	path := cmp.Or(c.location(), ".")
	info, err := os.Stat(path)
	if err == nil {
		if info.IsDir() && c.flakeHost() != "" {
			return []string{filepath.Join(path, flakeFile)}, nil
		}
		if info.IsDir() {
			return findInDirectory(path)
		}
		return []string{path}, nil
	}

	if isReference := strings.ContainsAny(path, ":?"); isReference {
		return nil, nil
	}
	if path == "down" || path == "rollback" {
		return nil, failure.Usagef("there is no directory %s: use 'blixard project delete NAME' or 'blixard project rollback NAME'", path)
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
			Next: "name a file with -f",
		}
	case 1:
		return sources[0], nil
	}

	var choices []string
	for _, files := range sources {
		command := advice.Blixard("deploy")
		for _, file := range files {
			command = command.With("-f", advice.Path(file))
		}
		choices = append(choices, command.Quoted())
	}
	return nil, &failure.Failure{
		Code: failure.ExitUsage,
		What: project.RealPath(dir) + " has several sources",
		Next: "run " + strings.Join(choices, " or "),
	}
}

// openSource finds the source, and reads it as far as that needs no cluster. The user has named some services, or none.
func (c *Cmd) openSource(ctx context.Context, named []string) (*source, error) {
	src := &source{project: &rollout.Project{Name: c.Project}}
	files, err := c.findFiles()
	if err != nil {
		return nil, err
	}

	hasFlakeFile := slices.ContainsFunc(files, func(file string) bool { return filepath.Base(file) == flakeFile })
	isReference := len(files) == 0
	if hasFlakeFile || isReference {
		err = c.openFlake(src, files)
		src.repository = repositoryOf(ctx, src.origin)
	} else {
		err = c.loadFiles(ctx, src, files, named)
	}
	if err != nil {
		return nil, err
	}
	return src, nil
}

// openFlake makes src a flake, which readFlake evaluates later. A reference has no files.
func (c *Cmd) openFlake(src *source, files []string) error {
	switch len(files) {
	case 0:
		src.flake = c.location()
		src.origin, _, _ = strings.Cut(c.location(), "?")
		if local, isLocal := nixflake.ParseLocalRef(c.location()); isLocal {
			query, _ := url.ParseQuery(local.Query) // Nix reports an error
			src.origin = filepath.Join(project.RealPath(local.Path), query.Get("dir"), flakeFile)
		} else if !strings.Contains(src.origin, ":") {
			return failure.Usagef("%s is neither a directory nor a remote flake: write a directory as ./%[1]s", c.location())
		}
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
	return nil
}

// repositoryOf returns rollout.Owner.Repository for the origin of a flake. That of a checkout is the first commit of its
// history, and the flake's directory in it.
func repositoryOf(ctx context.Context, origin string) string {
	if !filepath.IsAbs(origin) {
		return forgeRepository.FindString(origin)
	}

	git := func(args ...string) string {
		cmd := exec.CommandContext(ctx, "git", args...)
		cmd.Dir = filepath.Dir(origin)
		out, _ := cmd.Output() // without Git or a commit, the repository is unknown
		return strings.TrimSpace(string(out))
	}
	first := git("rev-list", "--first-parent", "--max-parents=0", "HEAD", "--")
	if first == "" {
		return ""
	}
	return fmt.Sprintf("%.16s/%s", first, git("rev-parse", "--show-prefix"))
}

// forgeRepository matches a reference such as github:me/infra/main without its branch or revision.
var forgeRepository = regexp.MustCompile(`^(github|gitlab|sourcehut):[^/]+/[^/]+`)

// loadFiles reads compose files or spec files into src.
func (c *Cmd) loadFiles(ctx context.Context, src *source, files, named []string) error {
	isSpec := project.IsSpecFile(files[0])
	hasFlagForNixOS := c.BuildHere || !c.BootCheck // a spec file may have such guests
	if c.TakeOver != "" || c.flakeHost() != "" || (hasFlagForNixOS && !isSpec) {
		return failure.Usagef("#HOST, --build-here, --take-over and --no-boot-check are for flakes, and the source is %s", files[0])
	}
	if len(c.MoveTap) > 0 {
		return failure.Usagef("--move-tap is for flakes, and the source is %s", files[0])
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
		Services:   slices.Concat(named, c.Only),
		EnvFiles:   c.EnvFile,
		AllowPaths: c.AllowPath,
	})
	if err != nil {
		return err
	}
	src.files = loaded
	src.project = deploy.ProjectOf(loaded)
	return nil
}

// selects reports whether --only and --skip include a service.
func (c *Cmd) selects(name string) bool {
	isWanted := len(c.Only) == 0 || slices.Contains(c.Only, name)
	return isWanted && !slices.Contains(c.Skip, name)
}

// resolve completes the project with what depends on the cluster, and applies --only, --skip and --require.
func (d *deployment) resolve() error {
	src := d.src
	if err := src.checkReservedNames(); err != nil {
		return err
	}

	existing, err := deployedServices(d.cli, src.project.Name)
	if err != nil {
		return err
	}
	names := src.serviceNames(existing)
	if len(d.up.Services) > 0 { // as in Compose, the orphans are not skipped
		names = src.serviceNames(nil)
	}
	if err := d.checkSelection(src, names); err != nil {
		return err
	}

	for _, service := range src.project.Services {
		proto.Merge(service.Spec, &blixardv1.VMSpec{Require: d.Require})
	}
	if src.files != nil {
		if err := d.resolveFiles(existing); err != nil {
			return err
		}
	}

	src.project.Skipped = d.skippedServices(src, names, existing)
	d.up.applyTo(src.project)
	return d.readHosts()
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
		if slices.Contains(src.leftOut, name) && existing[name] == nil {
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
	names := slices.Concat(src.project.Skipped, src.leftOut)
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

// resolveFiles makes the selected services of compose files or spec files the project, with complete specs.
func (d *deployment) resolveFiles(existing map[string]*blixardv1.VM) error {
	files := d.src.files
	files.Select(d.selects)
	evaluated, err := d.evaluateFlakesOfFiles(d.cli, d.src, existing)
	if err != nil {
		return err
	}
	if err := project.Resolve(d.cli, files, existing, d.imageOptions(), &d.src.edits); err != nil {
		return err
	}
	if d.IgnoreEdits {
		d.src.edits.Ignore()
	}
	d.src.edits.Verify(d.cli, existing)

	// With --pull, the images come before the plan, because it must show a moved tag. A build runs the
	// project's commands on this machine, so it waits for the question.
	if d.Pull {
		if err := project.PullAhead(d.cli, files, d.imageOptions()); err != nil {
			return err
		}
	}

	d.src.project = deploy.ProjectOf(files)
	for _, service := range d.src.project.Services {
		service.BuildInputs = evaluated[service.Name].GetBuildInputs()
		service.WithoutPreStart = evaluated[service.Name].GetWithoutPreStart()
		service.NeedsHugePages = evaluated[service.Name].GetNeedsHugePages()
		service.Taps = evaluated[service.Name].GetTaps()
	}
	return nil
}

func (d *deployment) imageOptions() project.ImageOptions {
	options := d.up.Images
	if d.Build {
		options.Build = project.BuildAlways
	}
	if d.Pull {
		options.Pull = blixardv1.PullPolicy_PULL_POLICY_ALWAYS
		options.PullBases = true
	}
	return options
}

// refreshedLater returns the services whose images each deploy pulls or builds again. That happens
// after the question, so the first plan can't show the result.
func (d *deployment) refreshedLater() (names []string) {
	if d.src.files == nil {
		return nil
	}

	images := d.imageOptions()
	for _, service := range d.src.files.Services {
		getsNewBases := images.PullBases && service.Build != nil
		if images.ForcesPull(service) || images.ForcesBuild(service) || getsNewBases {
			names = append(names, service.Name)
		}
	}
	return names
}

// provide gives the cluster the images, files and builds of a plan.
func (d *deployment) provide(plan *rollout.Plan) error {
	if d.src.files != nil {
		if err := project.Provide(d.cli, d.src.files, d.imageOptions()); err != nil {
			return err
		}
	}
	return provideFlakes(d.cli, d.src, plan)
}
