package vm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// confirmSecrets checks that the cluster has the secrets that a backup names. The author of a backup chooses the
// names and the program that reads the values, so the user sees the names first.
func confirmSecrets(s *session.Session, header *blixardv1.VMBackup) error {
	var names []string
	for _, mount := range header.GetSpec().GetSecrets() {
		if !slices.Contains(names, mount.Secret) {
			names = append(names, mount.Secret)
		}
	}
	if len(names) == 0 {
		return nil
	}

	all, err := s.API.Secret.ListSecrets(s.Context(), &blixardv1.ListSecretsRequest{})
	if err != nil {
		return err
	}
	existing := session.Names(all.Secrets)
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(existing, name) })
	if len(missing) > 0 {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("the VM of the backup uses secrets that this cluster does not have: %.200q", strings.Join(missing, ", ")),
			Why:  "a backup has only the names of secrets",
			Next: "create each with 'blixard secret create NAME FILE', and restore again",
		}
	}

	fmt.Fprintf(s.Err, "The restored VM gets these secrets of the cluster: %s\n", strings.Join(names, ", "))
	return s.Confirm("Continue?")
}
