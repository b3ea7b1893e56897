package project

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// In Docker, a pull and a build of a service both set the same local tag, and Compose uses whichever came last.
// Here a build has a tag of its own, so that a file can't replace the postgres:17 of other projects. A further tag
// of the project, the current tag, marks the image that came last.

// BuildPolicy defines when the image of a service is built.
type BuildPolicy int

// With the first two policies, a service with image and build is built only if its pull fails, or it was built last time.
const (
	BuildChanged BuildPolicy = iota // if its inputs have changed
	BuildMissing                    // only the first time, as in Compose
	BuildAlways
	BuildNever
)

// ImageOptions are the user's choices about images.
type ImageOptions struct {
	// Pull replaces each pull_policy except never, unless it is unspecified.
	Pull  blixardv1.PullPolicy
	Build BuildPolicy
	// PullBases builds again, with the newest base images.
	PullBases bool
}

func (o ImageOptions) pullPolicy(service *specfile.Service) blixardv1.PullPolicy {
	if service.Pull == blixardv1.PullPolicy_PULL_POLICY_NEVER {
		return service.Pull
	}
	return cmp.Or(o.Pull, service.Pull, blixardv1.PullPolicy_PULL_POLICY_MISSING)
}

// ForcesPull reports whether a registry is asked for the image of a service, even if the cluster has it.
func (o ImageOptions) ForcesPull(service *specfile.Service) bool {
	isPullable := service.Build == nil || service.Build.Pullable
	return isPullable && o.pullPolicy(service) == blixardv1.PullPolicy_PULL_POLICY_ALWAYS
}

// ForcesBuild reports whether the builder runs for a service, even if no input has changed.
func (o ImageOptions) ForcesBuild(service *specfile.Service) bool {
	if service.Build == nil || o.Build == BuildNever {
		return false
	}
	return o.Build == BuildAlways || service.Build.Always
}

func currentTag(project *specfile.Project, build *specfile.Build) string {
	return fmt.Sprintf("%s:current-%.4x", rollout.RepositoryOf(build.Image), sha256.Sum256([]byte(project.Name+" "+build.Image)))
}

// chooseImage gives a service the name of a build, unless its image is to be pulled. deployed is its present image, or "".
func chooseImage(cli *cmdclient.Client, project *specfile.Project, service *specfile.Service, deployed string, o ImageOptions) error {
	if service.BuildError != nil && o.Build == BuildAlways {
		return explain(service.BuildError)
	}
	if service.Build == nil {
		return nil
	}

	project.Notes = append(project.Notes, service.Name+": a build runs on this machine, outside of any VM")
	if o.ForcesBuild(service) {
		return nameBuild(project, service)
	}

	last, err := lastBuild(cli, project, service.Build, deployed)
	switch {
	case err != nil:
		return err
	case last == "" && service.Build.Pullable:
		return nil
	case last == "" || o.Build == BuildChanged:
		return nameBuild(project, service)
	}
	service.Spec.GetImage().Reference = last
	project.Notes = append(project.Notes, service.Name+" uses its last build; --build builds it again")
	return nil
}

// lastBuild returns the name of the image with the current tag, or "" if there is none or it was pulled.
func lastBuild(cli *cmdclient.Client, project *specfile.Project, build *specfile.Build, deployed string) (name string, _ error) {
	image, err := cli.GetImage(currentTag(project, build))
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return "", err
	}

	// Different inputs can give the same image, and another name for it would restart the service.
	references := image.GetSpec().GetContainer().GetReferences()
	for _, reference := range references {
		candidate := rollout.RepositoryOf(build.Image) + buildTag.FindString(reference)
		stored, _ := vmspec.ImageReference("", candidate) // empty if it is invalid
		isBuild := buildTag.MatchString(reference) && stored == reference && candidate != build.Image
		if isBuild && (name == "" || candidate == deployed) {
			name = candidate
		}
	}
	return name, nil
}

// provideImages pulls or builds the images of a project whose images are chosen.
func provideImages(cli *cmdclient.Client, project *specfile.Project, o ImageOptions) error {
	results := map[*specfile.Build]string{}
	for _, service := range project.Services {
		image := service.Spec.GetImage()
		switch {
		case service.Build == nil:
			if err := pullImages(cli, service, o); err != nil {
				return err
			}
		case results[service.Build] != "":
			image.Reference = results[service.Build]
		default:
			if err := pullOrBuild(cli, project, service, o); err != nil {
				return err
			}
			results[service.Build] = image.Reference
		}
		cli.SuspendTimeout() // again, because a pull resumes the timeout
	}
	return nil
}

// pullImage pulls an image that expires after its last use.
func pullImage(cli *cmdclient.Client, name string, policy blixardv1.PullPolicy) error {
	_, err := draft.PullImage(cli, name, policy, blixardv1.PullPurpose_PULL_PURPOSE_DEPLOY)
	return err
}

func pullImages(cli *cmdclient.Client, service *specfile.Service, o ImageOptions) error {
	for _, image := range rollout.ImagesOf(service.Spec) {
		if err := pullImage(cli, image.Reference, o.pullPolicy(service)); err != nil {
			return fmt.Errorf("cannot get the image of %s: %w", service.Name, err)
		}
	}
	return nil
}

// PullAhead pulls the images of the services that have no build. Provide does not pull these again.
func PullAhead(cli *cmdclient.Client, project *specfile.Project, o ImageOptions) error {
	for _, service := range project.Services {
		if service.Build != nil {
			continue
		}
		if err := pullImages(cli, service, o); err != nil {
			return err
		}
		service.Pull = blixardv1.PullPolicy_PULL_POLICY_NEVER
	}
	return nil
}

// pullOrBuild provides the image of a service with a build, and sets its name in the spec.
func pullOrBuild(cli *cmdclient.Client, project *specfile.Project, service *specfile.Service, o ImageOptions) error {
	image := service.Spec.GetImage()
	hasNoBuild := image.Reference == service.Build.Image
	pullsFirst := hasNoBuild || (o.ForcesPull(service) && !o.ForcesBuild(service))
	if pullsFirst && tryPull(cli, service, o.pullPolicy(service)) {
		image.Reference = service.Build.Image
		return markCurrent(cli, project, service)
	}

	if hasNoBuild {
		// A registry that is down must not replace the pulled image by a build.
		if _, err := cli.GetImage(image.Reference); err == nil {
			return nil
		}
		if err := nameBuild(project, service); err != nil {
			return err
		}
	}
	if err := provideBuild(cli, service, o); err != nil {
		return err
	}
	return markCurrent(cli, project, service)
}

// tryPull pulls the image of a service that can also be built, and reports whether that has worked.
func tryPull(cli *cmdclient.Client, service *specfile.Service, policy blixardv1.PullPolicy) bool {
	err := pullImage(cli, service.Build.Image, policy)
	cli.SuspendTimeout()
	if err != nil {
		fmt.Fprintf(cli.Err, "The image of %s was not pulled: %s.\n", service.Name, output.OneLine(failure.AsFailure(err).What))
	}
	return err == nil
}

// markCurrent moves the current tag to the image in the spec of a service.
func markCurrent(cli *cmdclient.Client, project *specfile.Project, service *specfile.Service) error {
	image, err := cli.GetImage(service.Spec.GetImage().Reference)
	if err != nil {
		return err
	}
	request := &blixardv1.NameImageRequest{Uid: image.Uid, Reference: currentTag(project, service.Build), ForDeploy: true}
	_, err = cli.API.Image.NameImage(cli.Context(), request)
	return err
}

// Pull follows the tags of all services of a loaded project, and changes no VM. As in Compose, a failure does not
// count for a service that can be built.
func Pull(cli *cmdclient.Client, project *specfile.Project) error {
	o := ImageOptions{Pull: blixardv1.PullPolicy_PULL_POLICY_ALWAYS}
	for _, service := range project.Services {
		if !o.ForcesPull(service) {
			continue
		}

		var err error
		if service.Build == nil {
			err = pullImage(cli, service.Spec.GetImage().GetReference(), o.Pull)
		} else if tryPull(cli, service, o.Pull) {
			err = markCurrent(cli, project, service)
		}
		if err != nil {
			return fmt.Errorf("cannot pull the image of %s: %w", service.Name, err)
		}
	}
	return nil
}

// Build builds the images of a loaded project, and changes no VM. flags are added to each run of the builder, but
// not to the inputs of the tag.
func Build(cli *cmdclient.Client, project *specfile.Project, pullBases bool, flags ...string) error {
	resume := cli.SuspendTimeout()
	defer resume()

	o := ImageOptions{Build: BuildAlways, PullBases: pullBases}
	for _, service := range project.Services {
		if err := chooseImage(cli, project, service, "", o); err != nil {
			return err
		}
	}

	project.Services = slices.DeleteFunc(project.Services, func(service *specfile.Service) bool { return service.Build == nil })
	for _, service := range project.Services {
		service.Build.Flags = append(service.Build.Flags, flags...)
	}
	return provideImages(cli, project, o)
}
