package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/docker/engine"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// dockerTimeout keeps an engine that does not respond from blocking a deploy.
const dockerTimeout = 20 * time.Second

// dockerProject is what the user's Docker has of a project.
type dockerProject struct {
	containers []engine.Container
	volumes    []string // of all projects
}

func readDockerProject(ctx context.Context, name string) (d dockerProject, err error) {
	d.volumes, err = engine.Volumes(ctx)
	if err != nil {
		return d, err
	}
	d.containers, err = engine.Containers(ctx, name)
	return d, err
}

// warnOfDocker adds warnings if new VMs would start without the data that Docker has for them, or while Docker still writes these.
func warnOfDocker(ctx context.Context, plan *rollout.Plan, description *blixardv1.DeployPlan) {
	if !slices.ContainsFunc(plan.Services(), func(g *rollout.Group) bool { return slices.ContainsFunc(g.VMs, isNewContainer) }) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	docker, err := readDockerProject(ctx, plan.Project.Name)
	if err != nil {
		// Most machines have no engine. Docker reports the difference only in its message.
		if ctx.Err() != nil || strings.Contains(err.Error(), "permission denied") {
			description.Notes = append(description.Notes, "Docker may have data of this project, but does not answer this user: see docs/guides/from-compose.md.")
		}
		return
	}

	var writers, emptied, imports []string
	for _, group := range plan.Services() {
		for _, change := range group.VMs {
			if !isNewContainer(change) {
				continue
			}
			container := docker.containerOf(group.Name, change.Replica())
			if container.State.Running && slices.ContainsFunc(container.Mounts, func(m engine.Mount) bool { return m.RW }) {
				writers = append(writers, group.Name)
			}
			for _, command := range docker.importsFor(plan, change, container) {
				emptied = append(emptied, group.Name)
				if !slices.Contains(imports, command) { // several VMs may read one volume
					imports = append(imports, command)
				}
			}
		}
	}

	if len(writers) > 0 {
		const warning = "These services still write data in Docker: %s. Run 'docker compose -p %s stop' first."
		description.Warnings = append(description.Warnings, fmt.Sprintf(warning, strings.Join(slices.Compact(writers), ", "), plan.Project.Name))
	}
	if len(imports) > 0 {
		description.Notes = append(description.Notes, "These commands copy the project's volumes from Docker:")
		description.Notes = append(description.Notes, imports...)
		description.Warnings = append(description.Warnings, emptyStartWarning+strings.Join(slices.Compact(emptied), ", ")+".")
	}
}

const emptyStartWarning = "Unless you import their data from Docker, these services start with empty volumes: "

func isEmptyStartWarning(warning string) bool { return strings.HasPrefix(warning, emptyStartWarning) }

func isNewContainer(change *rollout.Change) bool {
	return change.Creates() && change.Former == nil && change.Spec.GetImage() != nil
}

// containerOf returns the container of a replica, or the zero value.
func (d dockerProject) containerOf(service string, replica int) engine.Container {
	for _, container := range d.containers {
		if container.Service() == service && container.Replica() == replica {
			return container
		}
	}
	return engine.Container{}
}

// importsFor returns the commands that fill the new volumes of a VM.
func (d dockerProject) importsFor(plan *rollout.Plan, change *rollout.Change, container engine.Container) (commands []string) {
	// A named volume outlives its containers. Only a container shows where an anonymous one belongs.
	byPath := map[string]string{}
	for _, mount := range container.Mounts {
		if mount.Name != "" {
			byPath[mount.Destination] = mount.Name
		}
	}
	for _, mount := range change.Spec.Volumes {
		if slices.Contains(d.volumes, mount.Volume) {
			byPath[mount.MountPoint] = mount.Volume
		}
	}

	for _, path := range slices.Sorted(maps.Keys(byPath)) {
		if volume := plan.NewVolumeAt(change, path); volume != "" {
			flags := importFlags(plan, change, volume)
			commands = append(commands, "blixard volume import "+volume+" "+advice.Word(engine.Prefix+byPath[path])+flags)
		}
	}
	return commands
}

// importFlags returns the flags that give an imported volume the host and the size that the plan has chosen.
func importFlags(plan *rollout.Plan, change *rollout.Change, volume string) (flags string) {
	if host := change.VM().Outcome.GetNode(); host != "" {
		flags += " --node " + host
	}
	for _, declared := range plan.Project.Volumes {
		isOfReplica := declared.PerReplica && strings.HasPrefix(volume, declared.Create.Name+"-")
		size := declared.Create.GetSpec().GetSizeBytes()
		if size != 0 && (volume == declared.Create.Name || isOfReplica) {
			return flags + fmt.Sprintf(" --size %dMiB", size>>20)
		}
	}
	return flags
}
