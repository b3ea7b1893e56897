package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ProjectFiles returns the secrets with the files from which a project was deployed, the newest first.
func (s *State) ProjectFiles(project string) (list []*logv1.Secret) {
	for secret := range Find[*logv1.Secret](s, "", index.OfProject(project)) {
		if vmspec.FilesNumber(secret.Name) > 0 {
			list = append(list, secret)
		}
	}
	slices.SortStableFunc(list, func(a, b *logv1.Secret) int {
		return cmp.Compare(vmspec.FilesNumber(b.Name), vmspec.FilesNumber(a.Name))
	})
	return list
}
