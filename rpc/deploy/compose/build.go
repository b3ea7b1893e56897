package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

func (c converter) convertBuild() {
	if c.in.Build == nil {
		return
	}
	earlier := len(c.errors)
	c.out.Build = c.readBuild()

	// Many published files have a build for their developers, whose sources the users of the image lack.
	if c.out.Build.Pullable && len(c.errors) > earlier {
		mistakes := slices.Clone(c.errors[earlier:])
		c.errors = c.errors[:earlier]
		c.out.Build = nil
		c.out.BuildError = mistakes
		c.Notes = append(c.Notes, fmt.Sprintf("%s, so the image is only pulled", mistakes[0].Summary()))
	}
}

func (c converter) readBuild() *specfile.Build {
	in := c.in.Build
	build := &specfile.Build{
		Context:  c.resolveContext(c.at("build", "context"), in.Context),
		Inline:   in.DockerfileInline,
		Flags:    c.buildFlags(),
		Contexts: map[string]string{},
		Secrets:  map[string][]byte{},
		Always:   c.in.PullPolicy == "build",
		Image:    c.image.Reference,
		Pullable: c.in.Image != "" && c.in.PullPolicy != "build",
	}

	if build.Inline == "" && build.Context != "" {
		build.Dockerfile = c.resolveDockerfile(specfile.JoinPath(in.Context, in.Dockerfile))
	}
	c.convertContexts(build)
	c.convertBuildSecrets(build)
	return build
}

func (c converter) convertContexts(build *specfile.Build) {
	contexts := c.in.Build.AdditionalContexts
	for _, name := range sortedKeys(contexts) {
		at := c.at("build", "additional_contexts", name)
		source := contexts[name]
		if strings.ContainsAny(name, "=,") {
			c.allow(at, name, "rename the context")
		} else if !strings.HasPrefix(source, "docker-image://") {
			source = c.resolveContext(at, source)
		}
		build.Contexts[name] = source
	}
}

func (c converter) convertBuildSecrets(build *specfile.Build) {
	for _, use := range c.in.Build.Secrets {
		id := filepath.Base(cmp.Or(use.Target, use.Source))
		secret := c.model.Secrets[use.Source]
		if strings.ContainsAny(id, "=,\"\n") || bool(secret.External) {
			c.allow(c.at("build", "secrets", use.Source), id, "use a plain name, and a secret with file or environment")
		}
		build.Secrets[id] = c.within("secrets", use.Source).readContent(types.FileObjectConfig(secret))
	}
}

// resolveContext returns the path of a context, or "" after a mistake.
func (c converter) resolveContext(at specfile.Position, path string) string {
	dir := c.resolveInput(at, path, fs.FileMode.IsDir)
	if dir != "" {
		c.checkIgnoreFiles(at, dir+"/")
	}
	return dir
}

// resolveDockerfile returns the path of a Dockerfile, or "" after a mistake.
func (c converter) resolveDockerfile(path string) string {
	at := c.at("build", "dockerfile")
	file := c.resolveInput(at, path, fs.FileMode.IsRegular)
	if file == "" {
		return ""
	}

	c.checkIgnoreFiles(at, file)
	if strings.HasSuffix(file, ".in") {
		c.refuse(at, "Podman passes a file named *.in to the C preprocessor, which can read any local file", "rename the file")
	}
	return file
}

// resolveInput returns a path without links, or "" after a mistake.
func (c converter) resolveInput(at specfile.Position, path string, hasRightType func(fs.FileMode) bool) string {
	if !filepath.IsAbs(path) {
		c.allow(at, path, "use a directory of the project")
		return ""
	}

	resolved, err := c.machine.Resolve(path)
	if c.errors.Add(at, err) {
		return ""
	}
	info, err := c.machine.Stat(path)
	if c.errors.Add(at, err) {
		return ""
	}
	if !hasRightType(info.Mode()) {
		c.refuse(at, c.Relative(path)+" has the wrong type", "use a directory as a context, and a regular file as a Dockerfile")
		return ""
	}
	return resolved
}

// checkIgnoreFiles checks that the project may read the ignore files that begin with a prefix, because the builder
// reads them through links.
func (c converter) checkIgnoreFiles(at specfile.Position, prefix string) {
	for _, name := range []string{".dockerignore", ".containerignore"} {
		if _, err := c.machine.ReadFile(prefix + name); !errors.Is(err, fs.ErrNotExist) {
			c.errors.Add(at, err)
		}
	}
}

func (c converter) buildFlags() (flags []string) {
	in := c.in.Build
	c.allow(c.at("build", "network"), in.Network,
		"remove the key, or build the image yourself and use 'blixard image load'", "default", "none")
	if len(in.Platforms) > 0 && !slices.Contains(in.Platforms, "linux/amd64") {
		c.allowPlatform(c.at("build", "platforms"), in.Platforms[0])
	}

	add := func(flag string, values ...string) {
		for _, value := range values {
			if value != "" {
				flags = append(flags, flag+"="+value)
			}
		}
	}
	add("--target", in.Target)
	add("--build-arg", in.Args.ToMapping().Values()...)
	add("--label", types.Mapping(in.Labels).Values()...)
	add("--add-host", hostList(in.ExtraHosts)...)
	add("--ulimit", ulimitList(in.Ulimits)...)
	if in.Network != "default" {
		add("--network", in.Network)
	}
	if in.ShmSize != 0 {
		add("--shm-size", fmt.Sprint(int64(in.ShmSize)))
	}

	if in.NoCache {
		flags = append(flags, "--no-cache")
	}
	if in.Pull {
		flags = append(flags, "--pull")
	}
	return flags
}
