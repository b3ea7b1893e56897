package rollout

import (
	"fmt"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// FilesSecret returns the request that stores the encoded blixardv1.ProjectFiles of a deploy. The secret has no Record,
// so no plan lists or deletes it.
func FilesSecret(project string, deploy uint32, encoded []byte) *blixardv1.CreateSecretRequest {
	const maxStem = 36 // leaves space for the rest of the name
	return &blixardv1.CreateSecretRequest{
		Name:    fmt.Sprint(Shorten(project, maxStem), vmspec.FilesInfix, deploy),
		Project: project,
		Spec:    &blixardv1.SecretSpec{Value: encoded},
		Replace: true,
	}
}
