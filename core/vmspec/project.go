package vmspec

import (
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ProjectLockPrefix begins the name of the lock that a deploy holds.
const ProjectLockPrefix = "project/"

// ValidateProject checks the project of a resource, which may be empty.
func ValidateProject(project string) *logv1.Error {
	if project != "" && !isResourceName(project) {
		return text.Invalid("project", text.NameInvalid, project)
	}
	return nil
}

// ProjectOfService returns the first part of PROJECT/NAME, and "" for a service with a plain name.
func ProjectOfService(service string) string {
	if project, _, hasProject := strings.Cut(service, "/"); hasProject {
		return project
	}
	return ""
}

// ProjectResource is the record of a VM or a volume.
type ProjectResource interface {
	GetProject() string
	GetTags() *logv1.Tags
}

// DeployedProject returns the project whose deploys manage a resource, or "". Clones and restored duplicates
// belong to their project too, but its deploys and its restores leave them alone.
func DeployedProject(resource ProjectResource) string {
	if resource.GetTags().GetAnnotations()[RecordAnnotation] == "" {
		return ""
	}
	return resource.GetProject()
}
