package engine

import (
	"bytes"
	"context"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
)

// Top is the top entry in the archive of a volume.
const Top = "volume"

// Volume is the name of a volume of Docker.
type Volume string

// Exists reports whether Docker has the volume.
func (v Volume) Exists(ctx context.Context) (bool, error) {
	names, err := Volumes(ctx)
	if err != nil {
		return false, &failure.Failure{
			Code: failure.ExitError,
			What: "cannot list the volumes of Docker",
			Why:  err.Error(),
			Next: "repeat the command as a user who can run 'docker volume ls'",
		}
	}
	return slices.Contains(names, string(v)), nil
}

// CheckUnused returns an error if a running or paused container has the volume.
func (v Volume) CheckUnused(ctx context.Context) error {
	users, err := words(ctx, "ps", "--filter", "volume="+string(v), "--format", "{{.Names}}")
	if err != nil || len(users) == 0 {
		return err
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "Docker's volume " + string(v) + " is in use by " + strings.Join(users, ", "),
		Why:  "files that change during a copy may not fit together",
		Next: "run 'docker stop " + advice.Command(users).String() + "' first",
	}
}

// Directory returns the directory in which this process finds the files as a container does, or "" if there is none.
func (v Volume) Directory(ctx context.Context) (string, error) {
	if os.Geteuid() != 0 {
		return "", nil
	}

	var info struct {
		Name            string
		SecurityOptions []string
	}
	if err := decode(ctx, &info, "info", "--format", "{{json .}}"); err != nil {
		return "", err
	}
	machine, _ := os.Hostname() // without it, the engine counts as remote
	shiftsOwners := slices.Contains(info.SecurityOptions, "name=userns") || slices.Contains(info.SecurityOptions, "name=rootless")
	if info.Name != machine || shiftsOwners {
		return "", nil
	}

	var volume struct {
		Driver, Mountpoint string
		Options            map[string]string
	}
	if err := decode(ctx, &volume, "volume", "inspect", "--format", "{{json .}}", string(v)); err != nil {
		return "", err
	}
	isMountedOnDemand := volume.Driver != "local" || len(volume.Options) > 0
	_, statErr := os.Stat(volume.Mountpoint)
	if isVisible := statErr == nil; isMountedOnDemand || !isVisible {
		return "", nil
	}
	return volume.Mountpoint, nil
}

// Pack writes the archive of an existing volume. Docker leaves out fractions of seconds, and all extended attributes
// except capabilities.
func (v Volume) Pack(ctx context.Context, w io.Writer) error {
	return v.withContainer(ctx, "ro", func(id string) error { return run(ctx, nil, w, "cp", id+":/"+Top, "-") })
}

// Create creates the volume, which must not exist, from an archive. A failure leaves no volume.
func (v Volume) Create(ctx context.Context, archive io.Reader) error {
	if err := run(ctx, nil, nil, "volume", "create", "--", string(v)); err != nil {
		return err
	}
	err := v.withContainer(ctx, "rw", func(id string) error { return run(ctx, archive, nil, "cp", "-", id+":/") })
	if err != nil {
		cleanUp(ctx, "volume", "rm", string(v))
	}
	return err
}

// withContainer calls use with a container that has only the volume. Docker copies files only for containers.
func (v Volume) withContainer(ctx context.Context, mode string, use func(id string) error) error {
	var out strings.Builder
	emptyArchive := bytes.NewReader(make([]byte, 1024))
	if err := run(ctx, emptyArchive, &out, "import", "-"); err != nil {
		return err
	}
	image := strings.TrimSpace(out.String())
	defer cleanUp(ctx, "rmi", image)

	out.Reset()
	mount := string(v) + ":/" + Top + ":nocopy," + mode
	if err := run(ctx, nil, &out, "create", "--network", "none", "--volume", mount, image, "copy-for-blixard"); err != nil {
		return err
	}
	id := strings.TrimSpace(out.String())
	defer cleanUp(ctx, "rm", id)
	return use(id)
}
