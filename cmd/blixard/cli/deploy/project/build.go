package project

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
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
	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// The tag of a built image is a hash of its inputs. So a plan needs no build, and unchanged inputs keep their image,
// also on a machine whose builder has no cache.

func readDockerfile(b *specfile.Build) ([]byte, error) {
	if b.Inline != "" {
		return []byte(b.Inline), nil
	}
	return os.ReadFile(b.Dockerfile)
}

var baseImage = regexp.MustCompile(`(?im)(?:^\s*FROM\s+(?:--\S+\s+)*|\bfrom=)([^\s,]+)`)

// linkBuilds gives a build to the services that only name its image, and finds the bases of each build.
// A deploy of some services then needs no others.
func linkBuilds(f *specfile.Project) error {
	builderOf := func(image string) *specfile.Service {
		return find(f.Services, func(s *specfile.Service) bool {
			return s.Build != nil && strings.TrimSuffix(s.Spec.GetImage().Reference, ":latest") == strings.TrimSuffix(image, ":latest")
		})
	}
	for _, s := range f.Services {
		if s.Build == nil {
			continue
		}
		dockerfile, err := readDockerfile(s.Build)
		if err != nil {
			return err
		}
		for _, match := range baseImage.FindAllSubmatch(dockerfile, -1) {
			if base := builderOf(string(match[1])); base != nil && !slices.Contains(appendWithBases(nil, base.Build), s.Build) {
				s.Build.Bases = append(s.Build.Bases, base.Build)
			}
		}
	}
	for _, s := range f.Services {
		if builder := builderOf(s.Spec.GetImage().GetReference()); s.Build == nil && builder != nil {
			s.Build = builder.Build
			s.Pull = builder.Pull
		}
	}
	return nil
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
func nameBuild(f *specfile.Project, service *specfile.Service) error {
	skips := func(path string) bool {
		isSecret := slices.Contains(f.SecretPaths, path) // viewers see the tag, and could test passwords against it
		isWritten := slices.ContainsFunc(f.Services, func(s *specfile.Service) bool {
			return slices.ContainsFunc(s.Mounts, func(m specfile.LocalMount) bool { return m.Source == path && !m.ReadOnly })
		})
		if isSecret {
			f.Notes = append(f.Notes, fmt.Sprintf("%s: the build can copy the secret %s into the image; list it in .dockerignore",
				service.Name, f.Relative(path)))
		} else if isWritten {
			f.Notes = append(f.Notes, fmt.Sprintf("%s: each change of %s causes a new build, unless .dockerignore lists it", service.Name, f.Relative(path)))
		}
		return isSecret || filepath.Base(path) == ".git"
	}
	h := sha256.New()
	for _, b := range appendWithBases(nil, service.Build) {
		if err := hashInputs(h, b, skips); err != nil {
			return &failure.Failure{Code: failure.ExitError, What: "cannot read the build context of " + service.Name, Why: output.OneLine(err.Error()),
				Next: "list the files that the build does not need in .dockerignore"}
		}
	}
	dir, base := filepath.Split(service.Spec.GetImage().Reference)
	base, _, _ = strings.Cut(base, ":")
	service.Spec.GetImage().Reference = fmt.Sprintf("%s%s:%.6x", dir, base, h.Sum(nil))
	return nil
}

// hashInputs writes the inputs of a build, without the times, the owners and the place of the files.
func hashInputs(h io.Writer, b *specfile.Build, skips func(path string) bool) error {
	dockerfile, err := readDockerfile(b)
	fmt.Fprintf(h, "%q %q\n", dockerfile, b.Flags)
	ignored, _ := os.ReadFile(filepath.Join(b.Context, ".dockerignore")) // optional
	for _, other := range []string{b.Context + "/.containerignore", b.Dockerfile + ".dockerignore", b.Dockerfile + ".containerignore"} {
		if _, err := os.Stat(other); err == nil && filepath.IsAbs(other) { // only some builders prefer this file
			ignored = nil
		}
	}
	err = cmp.Or(err, hashDirectory(h, b.Context, ignored, skips))
	for _, name := range slices.Sorted(maps.Keys(b.Contexts)) {
		fmt.Fprintf(h, "%q\n", name)
		if filepath.IsAbs(b.Contexts[name]) {
			err = cmp.Or(err, hashDirectory(h, b.Contexts[name], nil, skips))
		} else {
			fmt.Fprintln(h, b.Contexts[name])
		}
	}
	return err
}

func hashDirectory(h io.Writer, dir string, dockerignore []byte, skips func(path string) bool) error {
	patterns, unreadable := ignorefile.ReadAll(bytes.NewReader(dockerignore))
	matcher, err := patternmatcher.New(patterns)
	if err := cmp.Or(unreadable, err); err != nil {
		return fmt.Errorf(".dockerignore: %w", err)
	}
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if path == dir {
			return err
		}
		name := strings.TrimPrefix(path, dir+"/")
		ignored, _ := matcher.MatchesOrParentMatches(name) // the builder reports a wrong pattern
		if skipped := !ignored && skips(path); e.IsDir() && (skipped || ignored && !matcher.Exclusions()) {
			return fs.SkipDir
		} else if skipped || ignored {
			return nil
		}
		info, missing := e.Info()
		if err := cmp.Or(err, missing); err != nil {
			return err
		}
		target, _ := os.Readlink(path) // empty for other files
		fmt.Fprintf(h, "%q %o %q\n", name, info.Mode(), target)
		if !info.Mode().IsRegular() {
			return nil
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		fmt.Fprintln(h, info.Size())
		_, err = io.Copy(h, f)
		return err
	})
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
		if exit, ok := err.(*exec.ExitError); ok {
			reasons = append(reasons, name+": "+output.OneLine(strings.TrimSpace(string(exit.Stderr))))
		} else if err != nil {
			reasons = append(reasons, name+" is not installed")
		} else {
			return name, nil
		}
	}
	return "", &failure.Failure{Code: failure.ExitError, What: "build needs Docker, Podman or Buildah on this machine", Why: strings.Join(reasons, nextLine),
		Next: "install or start one of them, for example with 'apt install buildah'"}
}

// provideBuild builds and imports the image of a service, unless the cluster has it.
func provideBuild(s *session.Session, service *specfile.Service, pull bool) error {
	name := service.Spec.GetImage().Reference
	_, err := s.API.Image.GetImage(s.Context(), &blixardv1.GetImageRequest{Name: name})
	if connect.CodeOf(err) != connect.CodeNotFound && (err != nil || !pull && !service.Build.Always) {
		return err
	}
	program, err := findBuilder(s.Context())
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "blixard-build-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	fmt.Fprintf(s.Err, "Building %s with %s.\n", name, program)
	archive, err := builder{program, dir, output.FilterEscapes(s.Err, output.ColorEscapes)}.buildArchive(s.Context(), service.Build, pull)
	if err != nil {
		return &failure.Failure{Code: failure.ExitError, What: "cannot build the image of " + service.Name, Why: program + ": " + err.Error(),
			Next: "correct the error in the output above, and deploy again"}
	}
	defer archive.Close()
	info, err := archive.Stat()
	if err == nil {
		_, err = draft.ImportImage(s, name, archive, info.Size())
	}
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
	archive := filepath.Join(r.dir, "image.tar")
	for _, b := range appendWithBases(nil, last) {
		if err := r.build(ctx, b, idFile, pull && len(b.Bases) == 0); err != nil { // no registry has a base
			return nil, err
		}
	}
	text, err := os.ReadFile(idFile)
	if id := strings.TrimPrefix(strings.TrimSpace(string(text)), "sha256:"); err == nil && filepath.Base(r.program) == "buildah" {
		err = r.run(ctx, nil, "push", "--quiet", id, "docker-archive:"+archive)
	} else if err == nil {
		err = r.run(ctx, nil, "save", "--output="+archive, id)
	}
	if err != nil {
		return nil, err
	}
	return os.Open(archive)
}

func (r builder) build(ctx context.Context, b *specfile.Build, idFile string, pull bool) error {
	env := os.Environ()
	kind := filepath.Base(r.program)
	dockerfile := b.Dockerfile
	if b.Inline != "" {
		dockerfile = filepath.Join(r.dir, "Dockerfile")
		if err := os.WriteFile(dockerfile, []byte(b.Inline), 0o600); err != nil {
			return err
		}
	}
	args := append([]string{"build", "--file=" + dockerfile, "--iidfile=" + idFile}, b.Flags...)
	if runtime.GOARCH != "amd64" {
		args = append(args, "--platform=linux/amd64")
	}
	if kind != "docker" {
		args = append(args, "--layers", "--format=docker") // the OCI format has no HEALTHCHECK
	}
	if pull {
		args = append(args, "--pull")
	}
	if slices.Contains(args, "--pull") && kind != "docker" { // older versions would pull only missing images
		args = append(slices.DeleteFunc(args, func(a string) bool { return a == "--pull" }), "--pull=always")
	}
	for name, source := range b.Contexts {
		args = append(args, "--build-context="+name+"="+source)
	}
	for id, value := range b.Secrets {
		variable := fmt.Sprint("BLIXARD_BUILD_SECRET_", len(env))
		env = append(env, variable+"="+string(value), "DOCKER_BUILDKIT=1")
		args = append(args, "--secret=id="+id+",env="+variable)
	}
	return r.run(ctx, env, append(args, b.Context)...)
}
