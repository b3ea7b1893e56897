package project

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// The tag of a built image is a hash of its inputs. So a plan needs no build, and unchanged inputs keep their image,
// also on a machine whose builder has no cache.

func readDockerfile(b *specfile.Build) ([]byte, error) {
	if b.Inline != "" {
		return []byte(b.Inline), nil
	}
	return readLimited(b.Dockerfile)
}

// baseImage matches the images that a Dockerfile names, after FROM or in --from=.
var baseImage = regexp.MustCompile(`(?im)(?:^\s*FROM\s+(?:--\S+\s+)*|\bfrom=)([^\s,]+)`)

// argumentLine matches an ARG instruction, and argumentDefault each default in it.
var (
	argumentLine    = regexp.MustCompile(`(?im)^\s*ARG\s(?:.*\\\n)*.*`)
	argumentDefault = regexp.MustCompile(`(\w+)=["']?([^\s"']*)`)
)

// buildArguments has the values of the arguments of a Dockerfile.
type buildArguments map[string]string

// argumentsOf takes each value from the flags of a build, or else from the first default in its Dockerfile.
func argumentsOf(dockerfile string, flags []string) buildArguments {
	arguments := buildArguments{}
	for _, flag := range flags {
		if pair, ok := strings.CutPrefix(flag, "--build-arg="); ok {
			name, value, _ := strings.Cut(pair, "=")
			arguments[name] = value
		}
	}

	for _, line := range argumentLine.FindAllString(dockerfile, -1) {
		for _, match := range argumentDefault.FindAllStringSubmatch(line, -1) {
			if _, isSet := arguments[match[1]]; !isSet {
				arguments[match[1]] = arguments.expand(match[2])
			}
		}
	}
	return arguments
}

// expand replaces the variables in a string. Compose has the forms that are usual in Dockerfiles, such as ${NAME:-default}.
// The result is empty for other forms, and if it is too long for the name of an image: a hostile file could double it with each line.
func (a buildArguments) expand(s string) string {
	const maxBytes = 512
	if len(s) > maxBytes { // the library's time grows with the square of the length
		return ""
	}

	lookUp := func(name string) (string, bool) {
		value, isSet := a[name]
		return value, isSet
	}
	expanded, err := template.SubstituteWithOptions(s, lookUp, template.WithoutLogging)
	if err != nil || len(expanded) > maxBytes {
		return ""
	}
	return expanded
}

// linkBuilds gives a build to the services that only name its image, and finds the bases of each build.
// A deploy of some services then needs no others.
func linkBuilds(project *specfile.Project) error {
	for _, service := range project.Services {
		if service.Build == nil {
			continue
		}
		if err := linkBases(project, service.Build); err != nil {
			return err
		}
	}

	for _, service := range project.Services {
		if service.Build != nil {
			continue
		}
		if builder := builderOf(project, service.Spec.GetImage().GetReference()); builder != nil {
			service.Build = builder.Build
			service.Pull = builder.Pull
			service.BuildError = nil
		}
	}
	return nil
}

// linkBases adds to a build those builds of the project whose images its Dockerfile names.
func linkBases(project *specfile.Project, build *specfile.Build) error {
	dockerfile, err := readDockerfile(build)
	if err != nil {
		return fmt.Errorf("read the Dockerfile: %w", err)
	}

	arguments := argumentsOf(string(dockerfile), build.Flags)
	for _, match := range baseImage.FindAllSubmatch(dockerfile, -1) {
		image := arguments.expand(string(match[1]))
		if replacement, ok := strings.CutPrefix(build.Contexts[image], "docker-image://"); ok {
			image = replacement
		}
		base := builderOf(project, image)
		if base == nil {
			continue
		}
		makesCycle := slices.Contains(appendWithBases(nil, base.Build), build)
		if !makesCycle {
			build.Bases = append(build.Bases, base.Build)
		}
	}
	return nil
}

// builderOf returns the first service that builds an image, or nil.
func builderOf(project *specfile.Project, image string) *specfile.Service {
	image = strings.TrimSuffix(image, ":latest")
	return find(project.Services, func(service *specfile.Service) bool {
		return service.Build != nil && strings.TrimSuffix(service.Spec.GetImage().Reference, ":latest") == image
	})
}

// appendWithBases appends a build after its bases, each once.
func appendWithBases(list []*specfile.Build, b *specfile.Build) []*specfile.Build {
	if slices.Contains(list, b) {
		return list
	}
	for _, base := range b.Bases {
		list = appendWithBases(list, base)
	}
	return append(list, b)
}

// nameBuild sets the tag of a built image.
func nameBuild(project *specfile.Project, service *specfile.Service) error {
	skips := func(path string) bool {
		noteInput(project, service, path)
		// Viewers see the tag, and could test passwords against the hash of a secret.
		isSecret := slices.Contains(project.SecretPaths, path)
		return isSecret || filepath.Base(path) == ".git"
	}

	hash := sha256.New()
	for _, build := range appendWithBases(nil, service.Build) {
		if err := hashInputs(hash, build, skips); err != nil {
			if refusal, ok := errors.AsType[*failure.Failure](err); ok {
				return refusal
			}
			return &failure.Failure{
				Code: failure.ExitError,
				What: "cannot read the build context of " + service.Name,
				Why:  output.OneLine(err.Error()),
				Next: "list the files that the build does not need in .dockerignore",
			}
		}
	}

	service.Spec.GetImage().Reference = fmt.Sprintf("%s:%.6x", rollout.RepositoryOf(service.Build.Image), hash.Sum(nil))
	return nil
}

// buildTag matches the end of a name from nameBuild.
var buildTag = regexp.MustCompile(`:[0-9a-f]{12}$`)

// noteInput adds a note to the project if an input of a service's build is a secret, or is written by a VM.
func noteInput(project *specfile.Project, service *specfile.Service, path string) {
	var note string
	switch {
	case slices.Contains(project.SecretPaths, path):
		note = fmt.Sprintf("the build can copy the secret %s into the image; list it in .dockerignore", project.Relative(path))
	case isMountedWritable(project, path):
		note = fmt.Sprintf("each change of %s causes a new build, unless .dockerignore lists it", project.Relative(path))
	default:
		return
	}
	project.Notes = append(project.Notes, service.Name+": "+note)
}

func isMountedWritable(project *specfile.Project, path string) bool {
	for _, service := range project.Services {
		for _, mount := range service.Mounts {
			if mount.Source == path && !mount.ReadOnly {
				return true
			}
		}
	}
	return false
}

// hashInputs writes the inputs of a build, without the times, the owners and the place of the files.
func hashInputs(hash io.Writer, build *specfile.Build, skips func(path string) bool) error {
	dockerfile, err := readDockerfile(build)
	if err != nil {
		return err
	}
	fmt.Fprintf(hash, "%q %q\n", dockerfile, build.Flags)

	if err := hashDirectory(hash, build.Context, readDockerignore(build), skips); err != nil {
		return err
	}

	// An additional context is a local directory, or a name such as that of an image.
	for _, name := range slices.Sorted(maps.Keys(build.Contexts)) {
		fmt.Fprintf(hash, "%q\n", name)
		source := build.Contexts[name]
		if !filepath.IsAbs(source) {
			fmt.Fprintln(hash, source)
			continue
		}
		if err := hashDirectory(hash, source, nil, skips); err != nil {
			return err
		}
	}
	return nil
}

// readDockerignore returns the optional .dockerignore of a build. It returns nil if there is another such
// file, because only some builders prefer that one.
func readDockerignore(build *specfile.Build) []byte {
	others := []string{
		build.Context + "/.containerignore",
		build.Dockerfile + ".dockerignore",
		build.Dockerfile + ".containerignore",
	}
	for _, other := range others {
		if _, err := os.Stat(other); err == nil && filepath.IsAbs(other) {
			return nil
		}
	}

	content, _ := draft.ReadTextFile(filepath.Join(build.Context, ".dockerignore"))
	return content
}

// hashDirectory writes all files below dir, except those that dockerignore or skips excludes.
func hashDirectory(hash io.Writer, dir string, dockerignore []byte, skips func(path string) bool) error {
	patterns, err := ignorefile.ReadAll(bytes.NewReader(dockerignore))
	if err != nil {
		return fmt.Errorf(".dockerignore: %w", err)
	}
	matcher, err := patternmatcher.New(patterns)
	if err != nil {
		return fmt.Errorf(".dockerignore: %w", err)
	}

	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, walkErr error) error {
		if path == dir {
			return walkErr
		}
		name := strings.TrimPrefix(path, dir+"/")

		isIgnored, _ := matcher.MatchesOrParentMatches(name) // the builder reports a wrong pattern
		if isIgnored && matcher.Exclusions() {
			return nil // a pattern with ! may include a file below an ignored directory
		}
		if isIgnored || skips(path) {
			if entry.IsDir() {
				return fs.SkipDir
			}
			return nil
		}

		if walkErr != nil {
			return walkErr
		}
		return hashFile(hash, path, name, entry)
	})
}

// hashFile writes the name and the mode of a file, and the target of a link or the content of a regular file.
func hashFile(hash io.Writer, path, name string, entry fs.DirEntry) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}
	target, _ := os.Readlink(path) // empty for other files
	fmt.Fprintf(hash, "%q %o %q\n", name, info.Mode(), target)
	if !info.Mode().IsRegular() {
		return nil
	}

	// The builder reads the context by itself, so Blixard can't leave a file out.
	if sheetfile.IsAt(path) {
		return sheetfile.Refusal(path, "the build")
	}

	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	fmt.Fprintln(hash, info.Size())
	_, err = io.Copy(hash, f)
	return err
}

// findBuilder returns the first builder that works.
func findBuilder(ctx context.Context) (string, error) {
	names := []string{"docker", "podman", "buildah"}
	if chosen := os.Getenv("BLIXARD_BUILDER"); chosen != "" {
		names = []string{chosen}
	}

	var reasons []string
	for _, name := range names {
		_, err := exec.CommandContext(ctx, name, "images", "--quiet").Output()
		if err == nil {
			return name, nil
		}
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			message := strings.TrimSpace(string(exit.Stderr))
			reasons = append(reasons, name+": "+output.OneLine(message))
		} else {
			reasons = append(reasons, name+" is not installed")
		}
	}

	return "", &failure.Failure{
		Code: failure.ExitError,
		What: "build needs Docker, Podman or Buildah on this machine",
		Why:  strings.Join(reasons, NextLine),
		Next: "install or start one of them, for example with 'apt install buildah'",
	}
}

// provideBuild builds and imports the image of a service, unless the cluster has it.
func provideBuild(cli *cmdclient.Client, service *specfile.Service, o ImageOptions) error {
	name := service.Spec.GetImage().Reference
	_, err := cli.API.Image.GetImage(cli.Context(), &blixardv1.GetImageRequest{Name: name})
	isMissing := connect.CodeOf(err) == connect.CodeNotFound
	if err != nil && !isMissing {
		return err
	}
	needsBuild := isMissing || o.ForcesBuild(service) || o.PullBases
	if !needsBuild {
		return nil
	}
	if o.Build == BuildNever {
		return &failure.Failure{Code: failure.ExitNotFound, What: "the image of " + service.Name + " is not built yet", Next: "remove --no-build"}
	}

	if err := confirmBases(cli, service); err != nil {
		return err
	}
	program, err := findBuilder(cli.Context())
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "blixard-build-")
	if err != nil {
		return fmt.Errorf("create a directory for the build of %s: %w", service.Name, err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	fmt.Fprintf(cli.Err, "Building %s with %s.\n", name, program)
	tool := builder{program: program, dir: dir, log: output.FilterEscapes(cli.Err, output.ColorEscapes)}
	archive, err := tool.buildArchive(cli.Context(), service.Build, o.PullBases)
	if err != nil {
		next := "correct the error in the output above, and deploy again"
		if runtime.GOOS == "linux" && runtime.GOARCH != "amd64" {
			next += "; after an 'exec format error', install qemu-user-static, because the image is for x86-64"
		}
		return &failure.Failure{
			Code: failure.ExitError,
			What: "cannot build the image of " + service.Name,
			Why:  program + ": " + err.Error(),
			Next: next,
		}
	}
	defer archive.Close()

	info, err := archive.Stat()
	if err != nil {
		return fmt.Errorf("read the built image of %s: %w", service.Name, err)
	}
	_, err = draft.ImportImage(cli, &blixardv1.ImportImageHeader{Reference: name, ForDeploy: true}, archive, info.Size())
	return err
}

// confirmBases asks before a build replaces images in the user's builder, where a later 'docker run' would use them.
// Only its bases do that, because its Dockerfile finds them by the names that the project has chosen.
func confirmBases(cli *cmdclient.Client, service *specfile.Service) error {
	var warnings []string
	for _, build := range appendWithBases(nil, service.Build) {
		if build != service.Build {
			warnings = append(warnings, fmt.Sprintf("Warning: the build of %s replaces the image %q in your builder.", service.Name, build.Image))
		}
	}
	if len(warnings) == 0 {
		return nil
	}

	err := cli.RequireConsent("Build it?", warnings)
	cli.SuspendTimeout() // again, because an answer resumes the timeout
	return err
}

// builder runs Docker, Podman or Buildah.
type builder struct {
	program string
	dir     string // empty and private
	log     io.Writer
}

func (r builder) run(ctx context.Context, env []string, args ...string) error {
	cmd := exec.CommandContext(ctx, r.program, args...)
	cmd.Env = env
	cmd.Stdout = r.log
	cmd.Stderr = r.log
	cmd.WaitDelay = 10 * time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	return cmd.Run()
}

// buildArchive returns the archive of an image. The bases are built too, because their local tags may be outdated.
func (r builder) buildArchive(ctx context.Context, last *specfile.Build, pull bool) (*os.File, error) {
	idFile := filepath.Join(r.dir, "id")
	for _, build := range appendWithBases(nil, last) {
		tag := build.Image
		if build == last { // see confirmBases
			tag = rollout.RepositoryOf(build.Image) + ":blixard"
		}

		hasLocalBase := len(build.Bases) > 0 // which no registry has
		if err := r.build(ctx, build, tag, idFile, pull && !hasLocalBase); err != nil {
			return nil, err
		}
	}

	// Each build overwrites the file, so it has the id of the last image.
	content, err := os.ReadFile(idFile)
	if err != nil {
		return nil, fmt.Errorf("read the id of the built image: %w", err)
	}
	id := strings.TrimPrefix(strings.TrimSpace(string(content)), "sha256:")

	archive := filepath.Join(r.dir, "image.tar")
	args := []string{"save", "--output=" + archive, id}
	if filepath.Base(r.program) == "buildah" {
		args = []string{"push", "--quiet", id, "docker-archive:" + archive}
	}
	if err := r.run(ctx, nil, args...); err != nil {
		return nil, fmt.Errorf("export the built image: %w", err)
	}
	return os.Open(archive)
}

// build builds one image, and writes its id to idFile.
func (r builder) build(ctx context.Context, build *specfile.Build, tag, idFile string, pull bool) error {
	dockerfile := build.Dockerfile
	if build.Inline != "" {
		dockerfile = filepath.Join(r.dir, "Dockerfile")
		if err := os.WriteFile(dockerfile, []byte(build.Inline), 0o600); err != nil {
			return fmt.Errorf("write the inline Dockerfile: %w", err)
		}
	}

	args := []string{"build", "--file=" + dockerfile, "--tag=" + tag, "--iidfile=" + idFile}
	args = append(args, r.buildFlags(build, pull)...)

	// Other users can read a command line, so the values of secrets are in the environment.
	env := os.Environ()
	for id, value := range build.Secrets {
		variable := fmt.Sprint("BLIXARD_BUILD_SECRET_", len(env)) // the number only makes the name unique
		env = append(env, variable+"="+string(value), "DOCKER_BUILDKIT=1")
		args = append(args, "--secret=id="+id+",env="+variable)
	}

	args = append(args, build.Context)
	return r.run(ctx, env, args...)
}

// buildFlags returns the flags of a build for this program.
func (r builder) buildFlags(build *specfile.Build, pull bool) []string {
	isDocker := filepath.Base(r.program) == "docker"
	flags := slices.Clone(build.Flags)
	if runtime.GOARCH != "amd64" {
		flags = append(flags, "--platform=linux/amd64")
	}
	if !isDocker {
		flags = append(flags, "--layers", "--format=docker") // the OCI format has no HEALTHCHECK
	}

	if pull {
		flags = append(flags, "--pull")
	}
	// With a plain --pull, older versions of Podman and Buildah would pull only missing images.
	if !isDocker && slices.Contains(flags, "--pull") {
		flags = slices.DeleteFunc(flags, func(flag string) bool { return flag == "--pull" })
		flags = append(flags, "--pull=always")
	}

	for name, source := range build.Contexts {
		flags = append(flags, "--build-context="+name+"="+source)
	}
	return flags
}
