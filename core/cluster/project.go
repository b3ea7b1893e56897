package cluster

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A resource gets its project from the command that creates it, or from the resource that it is made of. A project
// has no record of its own. Package access decides what follows from it.

// HasProject reports whether a VM, a volume, a network or a secret belongs to a project.
func (s *State) HasProject(name string) bool {
	term := index.OfProject(name)
	return hasAny[*logv1.VM](s, term) ||
		hasAny[*logv1.ClusterVolume](s, term) ||
		hasAny[*logv1.ClusterNetwork](s, term) ||
		hasAny[*logv1.Secret](s, term)
}

func hasAny[M proto.Message](s *State, term index.SearchTerm) bool {
	for range Find[M](s, "", term) {
		return true
	}
	return false
}

// checkProject refuses a command whose project is invalid, or differs from that of its resource.
func (s *State) checkProject(cmd *logv1.Command) *logv1.Response {
	if cmd.Project == "" {
		return nil
	}

	kind, name := record.SubjectOf(cmd)
	present := ""
	if resource, ok := s.Resource(kind, name).(vmspec.ProjectResource); ok {
		present = resource.GetProject()
	}
	if put := cmd.GetPutSecret(); put.GetReplace() {
		name = put.Name
		present = s.Secret(name).GetProject()
	}

	_, refusal := joinProject(name, present, cmd.Project)
	return refusal
}

// joinProject returns the project of the resource with a name after a request, or a refusal. Both projects may be empty.
func joinProject(name, present, wanted string) (string, *logv1.Response) {
	if err := vmspec.ValidateProject(wanted); err != nil {
		return "", &logv1.Response{Error: err}
	}
	if present != "" && wanted != "" && present != wanted {
		return "", refuseField("project", text.ProjectIsFixed, name, present, wanted)
	}
	return cmp.Or(present, wanted), nil
}

// projectOfNewVM returns the project of the VM that the entry creates. from is nil unless the VM is a clone.
func (tx *tx) projectOfNewVM(from *logv1.RestoreFrom) string {
	if from == nil {
		return tx.cmd.GetProject()
	}
	return access.ProjectOf(tx.State, index.Claim{Kind: index.ClaimSnapshot, Name: from.Name})
}

// AllowedProjectClaim returns nil if the principal may use, change or take what a request claims, and otherwise the reason.
func (p Principal) AllowedProjectClaim(projectClaim access.ProjectClaim) *logv1.Error {
	if projectClaim.Project == "" || p.Allowed(access.Deploy) == nil {
		return nil
	}
	return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.ProjectIsClosed,
		string(projectClaim.Kind), projectClaim.Name, projectClaim.Project, p.Name, record.DescribeRole(p.Role))
}
