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

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

func (c converter) convertBuild() {
	in := c.in.Build
	if in == nil {
		return
	}
	b := &specfile.Build{
		Context: c.resolveInput(c.at("build", "context"), in.Context, true), Inline: in.DockerfileInline, Flags: c.buildFlags(),
		Contexts: map[string]string{}, Secrets: map[string][]byte{}, Always: in.NoCache || in.Pull || c.in.PullPolicy == "build",
	}
	c.out.Build = b
	if b.Always {
		c.out.Pull = blixardv1.PullPolicy_PULL_POLICY_ALWAYS
	}
	if at := c.at("build", "dockerfile"); b.Inline == "" && b.Context != "" {
		b.Dockerfile = c.resolveInput(at, specfile.JoinPath(in.Context, in.Dockerfile), false)
		if strings.HasSuffix(b.Dockerfile, ".in") {
			c.refuse(at, "Podman passes a file named *.in to the C preprocessor, which can read any local file", "rename the file")
		}
	}
	for _, name := range sortedKeys(in.AdditionalContexts) {
		at := c.at("build", "additional_contexts", name)
		source := in.AdditionalContexts[name]
		b.Contexts[name] = source
		if strings.ContainsAny(name, "=,") {
			c.allow(at, name, "rename the context")
		} else if !strings.HasPrefix(source, "docker-image://") {
			b.Contexts[name] = c.resolveInput(at, source, true)
		}
	}
	for _, s := range in.Secrets {
		id := filepath.Base(cmp.Or(s.Target, s.Source))
		secret := c.model.Secrets[s.Source]
		if strings.ContainsAny(id, "=,\"\n") || bool(secret.External) {
			c.allow(c.at("build", "secrets", s.Source), id, "use a plain name, and a secret with file or environment")
		}
		b.Secrets[id] = c.within("secrets", s.Source).readContent(types.FileObjectConfig(secret))
	}
}

// resolveInput returns the path of a context or of a Dockerfile, or "" after a mistake.
func (c converter) resolveInput(at specfile.Position, path string, isDir bool) string {
	if !filepath.IsAbs(path) {
		c.allow(at, path, "use a directory of the project")
		return ""
	}
	resolved, err := c.machine.Resolve(path)
	info, missing := c.machine.Stat(path)
	if c.errors.Add(at, cmp.Or(err, missing)) {
		return ""
	}
	if isDir && !info.IsDir() || !isDir && !info.Mode().IsRegular() {
		c.refuse(at, c.Relative(path)+" has the wrong type", "use a directory as a context, and a regular file as a Dockerfile")
		return ""
	}
	for _, name := range []string{".dockerignore", ".containerignore"} { // the builder reads these through links
		if isDir {
			name = "/" + name
		}
		if _, err := c.machine.ReadFile(resolved + name); !errors.Is(err, fs.ErrNotExist) {
			c.errors.Add(at, err)
		}
	}
	return resolved
}

func (c converter) buildFlags() (flags []string) {
	in := c.in.Build
	add := func(flag string, values ...string) {
		for _, value := range values {
			if value != "" {
				flags = append(flags, flag+"="+value)
			}
		}
	}
	c.allow(c.at("build", "network"), in.Network, "remove the key, or build the image yourself and use 'blixard image import'", "default", "none")
	if len(in.Platforms) > 0 && !slices.Contains(in.Platforms, "linux/amd64") {
		c.allowPlatform(c.at("build", "platforms"), in.Platforms[0])
	}
	add("--tag", append([]string{c.image.Reference}, in.Tags...)...)
	add("--target", in.Target)
	add("--build-arg", in.Args.ToMapping().Values()...)
	add("--label", types.Mapping(in.Labels).Values()...)
	add("--add-host", hostList(in.ExtraHosts)...)
	add("--ulimit", ulimitList(in.Ulimits)...)
	add("--network", strings.TrimPrefix(in.Network, "default"))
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
