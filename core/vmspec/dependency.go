package vmspec

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const maxDependencies = 64

// checkDependencies checks start_after. The names need not exist, because a VM does not wait for a missing one.
func checkDependencies(s *blixardv1.VMSpec) *logv1.Error {
	if len(s.StartAfter) > maxDependencies {
		return text.Invalid("spec.start_after", text.TooMany, len(s.StartAfter), maxDependencies)
	}

	conditions := blixardv1.DependencyCondition_name
	for i, dependency := range s.StartAfter {
		field := fmt.Sprintf("spec.start_after[%d]", i)
		if !isServiceName(dependency.GetName()) {
			return text.Invalid(field+".name", text.ServiceInvalid, dependency.GetName())
		}
		if number := int32(dependency.Condition); conditions[number] == "" {
			return text.Invalid(field+".condition", text.Unknown, number, strings.Join(inOrder(conditions), ", "))
		}
	}
	return nil
}
