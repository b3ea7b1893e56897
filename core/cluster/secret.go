package cluster

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// Secret returns the secret with a name, or nil.
func Secret(s *State, name string) *logv1.Secret {
	return getRecord[*logv1.Secret](s, secretPrefix+name)
}

// Secrets returns all secrets, sorted by name.
func Secrets(s *State) (list []*logv1.Secret) {
	ascendRecords(s, secretPrefix, "", func(r *logv1.Secret) bool {
		list = append(list, r)
		return true
	})
	return list
}
