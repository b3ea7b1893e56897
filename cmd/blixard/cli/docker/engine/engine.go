// Package engine reads the projects and the volumes of the user's Docker, and creates volumes there.
//
// The package runs the program docker, so it reaches the engine that the user's own commands reach, with the same rights.
// Nothing here pulls an image, or starts a container.
package engine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
)

// Prefix begins an argument that names a volume of Docker.
const Prefix = "docker:"

// run runs a command of Docker. in and out may be nil.
func run(ctx context.Context, in io.Reader, out io.Writer, args ...string) error {
	var messages strings.Builder
	cmd := exec.CommandContext(ctx, "docker", args...)
	cmd.Stdin = in
	cmd.Stdout = out
	cmd.Stderr = &messages
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("docker %s: %s", args[0], cmp.Or(output.OneLine(strings.TrimSpace(messages.String())), err.Error()))
	}
	return nil
}

// words returns the words that a command prints.
func words(ctx context.Context, args ...string) ([]string, error) {
	var out strings.Builder
	err := run(ctx, nil, &out, args...)
	return strings.Fields(out.String()), err
}

// decode stores the JSON that a command prints in a value.
func decode(ctx context.Context, value any, args ...string) error {
	var out bytes.Buffer
	if err := run(ctx, nil, &out, args...); err != nil {
		return err
	}
	if err := json.Unmarshal(out.Bytes(), value); err != nil {
		return fmt.Errorf("read the output of docker %s: %w", args[0], err)
	}
	return nil
}

// cleanUp runs a command that deletes something temporary, also after an interruption.
func cleanUp(ctx context.Context, args ...string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	_ = run(ctx, nil, nil, args...) // the result of the work matters more
}

// Container is a container that Compose has created, with the fields of 'docker inspect'.
type Container struct {
	Config struct{ Labels map[string]string }
	State  struct{ Running bool }
	Mounts []Mount
}

// Mount is a volume or a local path in a container.
type Mount struct {
	Name        string // of the volume; empty for a local path
	Destination string
	RW          bool
}

const composeLabel = "com.docker.compose."

// Service returns the name of the container's service.
func (c Container) Service() string { return c.Config.Labels[composeLabel+"service"] }

// Replica returns the number of the container in its service, from 1. A container of 'compose run' has 0.
func (c Container) Replica() int {
	if c.Config.Labels[composeLabel+"oneoff"] == "True" {
		return 0
	}
	number, _ := strconv.Atoi(c.Config.Labels[composeLabel+"container-number"])
	return number
}

// Containers returns the running and the stopped containers of a project.
func Containers(ctx context.Context, project string) ([]Container, error) {
	ids, err := words(ctx, "ps", "--all", "--quiet", "--filter", "label="+composeLabel+"project="+project)
	if err != nil || len(ids) == 0 {
		return nil, err
	}

	var containers []Container
	err = decode(ctx, &containers, append([]string{"container", "inspect"}, ids...)...)
	return containers, err
}

// Volumes returns the names of all volumes.
func Volumes(ctx context.Context) ([]string, error) { return words(ctx, "volume", "ls", "--quiet") }
