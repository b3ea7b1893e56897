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
	"github.com/blixard/blixard/rpc/specfile"
)

// The tag of a built image is a hash of its inputs. So a plan needs no build, and unchanged inputs keep their image,
// also on a machine whose builder has no cache.

// buildOrder returns the services with a build, each after those that it depends on. Their images may be its base.
func buildOrder(f *specfile.Fleet) (order []*specfile.Service) {
	seen := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		s := find(f.Services, func(s *specfile.Service) bool { return s.Name == name })
		if s == nil || seen[name] {
			return
		}
		seen[name] = true
		for _, d := range s.DependsOn {
			visit(d.Service)
		}
		if s.Build != nil {
			order = append(order, s)
		}
	}
	for _, s := range f.Services {
		visit(s.Name)
	}
	return order
}

// nameBuilds sets the tags of built images, also in the services that only use one.
func nameBuilds(s *session.Session, f *specfile.Fleet) error {
	p := s.NewProgress()
	defer p.Clear()
	built := map[string]string{}
	for _, service := range buildOrder(f) {
		p.Set("reading the build context of %s", service.Name)
		hash, err := hashInputs(service.Build, built)
		if err != nil {
			return &failure.Failure{Code: failure.ExitError, What: "cannot read the build context of " + service.Name, Why: output.OneLine(err.Error()),
				Next: "list the files that the build does not need in .dockerignore"}
		}
		image := service.Spec.GetImage()
		dir, base := filepath.Split(image.Reference)
		base, _, _ = strings.Cut(base, ":")
		built[image.Reference] = dir + base + ":" + hash
		image.Reference = built[image.Reference]
	}
	for _, service := range f.Services {
		if image := service.Spec.GetImage(); image != nil {
			image.Reference = cmp.Or(built[image.Reference], image.Reference)
		}
	}
	return nil
}

// hashInputs returns a hash that does not depend on the times, the owners or the place of the files. built has the
// tags of earlier builds by their plain names.
func hashInputs(b *specfile.Build, built map[string]string) (_ string, err error) {
	dockerfile := []byte(b.Inline)
	if b.Inline == "" {
		dockerfile, err = os.ReadFile(b.Dockerfile)
	}
	h := sha256.New()
	fmt.Fprintf(h, "%q %q\n", dockerfile, b.Flags)
	for _, name := range slices.Sorted(maps.Keys(built)) {
		if slices.ContainsFunc(strings.Fields(string(dockerfile)), func(word string) bool {
			return strings.TrimSuffix(strings.TrimPrefix(word, "--from="), ":latest") == strings.TrimSuffix(name, ":latest")
		}) {
			fmt.Fprintln(h, built[name])
		}
	}
	ignored, _ := os.ReadFile(filepath.Join(b.Context, ".dockerignore")) // optional
	for _, other := range []string{b.Context + "/.containerignore", b.Dockerfile + ".dockerignore", b.Dockerfile + ".containerignore"} {
		if _, err := os.Stat(other); err == nil && filepath.IsAbs(other) { // only some builders prefer this file
			ignored = nil
		}
	}
	err = cmp.Or(err, hashDirectory(h, b.Context, ignored))
	for _, name := range slices.Sorted(maps.Keys(b.Contexts)) {
		if fmt.Fprintf(h, "%q\n", name); filepath.IsAbs(b.Contexts[name]) {
			err = cmp.Or(err, hashDirectory(h, b.Contexts[name], nil))
		} else {
			fmt.Fprintln(h, b.Contexts[name])
		}
	}
	return fmt.Sprintf("%.6x", h.Sum(nil)), err
}

func hashDirectory(h io.Writer, dir string, dockerignore []byte) error {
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
		if ignored, _ := matcher.MatchesOrParentMatches(name); ignored && e.IsDir() && !matcher.Exclusions() {
			return fs.SkipDir
		} else if ignored {
			return nil
		}
		info, missing := e.Info()
		if err := cmp.Or(err, missing); err != nil {
			return err
		}
		target, _ := os.Readlink(path) // empty for other files
		if fmt.Fprintf(h, "%q %o %q\n", name, info.Mode(), target); !info.Mode().IsRegular() {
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
	return "", &failure.Failure{Code: failure.ExitError, What: "build needs Docker, Podman or Buildah on this machine", Why: strings.Join(reasons, "\n"),
		Next: "install or start one of them, for example with 'apt install buildah'"}
}

// provideBuild builds and imports the image of a service, unless the cluster has it.
func provideBuild(s *session.Session, service *specfile.Service, pull bool) error {
	name := service.Spec.GetImage().Reference
	_, err := s.API.Image.GetImage(s.Context(), &blixardv1.GetImageRequest{Name: name})
	if connect.CodeOf(err) != connect.CodeNotFound && (err != nil || !pull && !service.Build.Always) {
		return err
	}
	builder, err := findBuilder(s.Context())
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "blixard-build-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	fmt.Fprintf(s.Err, "Building %s with %s.\n", name, builder)
	archive, err := runBuilder(s.Context(), builder, service.Build, pull, dir, output.FilterEscapes(s.Err, output.ColorEscapes))
	if err != nil {
		return &failure.Failure{Code: failure.ExitError, What: "cannot build the image of " + service.Name, Why: builder + ": " + err.Error(),
			Next: "correct the error in the output above, and deploy again"}
	}
	defer archive.Close()
	info, err := archive.Stat()
	if err == nil {
		_, err = draft.ImportImage(s, name, archive, info.Size())
	}
	return err
}

// runBuilder returns the archive of a new image. dir is an empty, private directory.
func runBuilder(ctx context.Context, builder string, b *specfile.Build, pull bool, dir string, log io.Writer) (_ *os.File, err error) {
	env, kind := os.Environ(), filepath.Base(builder)
	run := func(args ...string) error {
		cmd := exec.CommandContext(ctx, builder, args...)
		cmd.Env, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = env, log, log, 10*time.Second
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
		return cmd.Run()
	}
	dockerfile, idFile, archive := b.Dockerfile, filepath.Join(dir, "id"), filepath.Join(dir, "image.tar")
	if b.Inline != "" {
		dockerfile = filepath.Join(dir, "Dockerfile")
		if err := os.WriteFile(dockerfile, []byte(b.Inline), 0o600); err != nil {
			return nil, err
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
		env, args = append(env, variable+"="+string(value), "DOCKER_BUILDKIT=1"), append(args, "--secret=id="+id+",env="+variable)
	}
	if err := run(append(args, b.Context)...); err != nil {
		return nil, err
	}
	text, err := os.ReadFile(idFile)
	if id := strings.TrimPrefix(strings.TrimSpace(string(text)), "sha256:"); err == nil && kind == "buildah" {
		err = run("push", "--quiet", id, "docker-archive:"+archive)
	} else if err == nil {
		err = run("save", "--output="+archive, id)
	}
	if err != nil {
		return nil, err
	}
	return os.Open(archive)
}
