package eval

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// deployOptions are the options in modules/core/deploy-options.nix except dependsOn, with the prefixes of their enums.
var deployOptions = map[string]string{
	"require":       "",
	"priority":      "",
	"prebuild":      "",
	"copies":        "",
	"backup":        "",
	"backupSystem":  "",
	"health":        "",
	"secrets":       "",
	"replicas":      "",
	"interfaces":    "",
	"domains":       "",
	"restartPolicy": "RESTART_POLICY_",
	"onHostLoss":    "ON_HOST_LOSS_",
	"onLeaseEnd":    "ON_LEASE_END_",
}

// setOption sets the field of a VM that has the name of an option. The value is converted as the JSON of that field.
func setOption(vm *blixardv1.FlakeVM, name string, value any) error {
	if name == "dependsOn" {
		return setDependencies(vm, value)
	}

	enumPrefix, known := deployOptions[name]
	if !known {
		return errors.New("unknown option; without Blixard's flake module, " +
			"a VM has replicas, dependsOn, interfaces, domains, require, priority, " +
			"restartPolicy, onHostLoss, onLeaseEnd, copies, backup, backupSystem, prebuild, secrets and health")
	}

	// For an enum, "on-failure" becomes RESTART_POLICY_ON_FAILURE.
	if word, ok := value.(string); ok && enumPrefix != "" {
		value = enumPrefix + strings.ToUpper(strings.ReplaceAll(word, "-", "_"))
	}
	encoded, err := json.Marshal(map[string]any{name: value})
	if err != nil {
		return err
	}

	// Unmarshal clears its message, so the option is read into an empty one, and then merged.
	var target proto.Message = vm.Spec
	if name == "replicas" {
		target = vm
	}
	option := target.ProtoReflect().New().Interface()
	if err := protojson.Unmarshal(encoded, option); err != nil {
		return err
	}
	proto.Merge(target, option)
	return nil
}

// setDependencies converts the option dependsOn, which has a condition for each name.
func setDependencies(vm *blixardv1.FlakeVM, value any) error {
	conditions, isSet := value.(map[string]any)
	if !isSet && value != nil {
		return errors.New(`the value is not an attribute set, such as { db = "healthy"; }`)
	}

	for _, name := range slices.Sorted(maps.Keys(conditions)) {
		word := fmt.Sprint(conditions[name])
		number := blixardv1.DependencyCondition_value["DEPENDENCY_CONDITION_"+strings.ToUpper(word)]
		if number == 0 {
			return fmt.Errorf("the condition of %.80q is %.40q; use started, healthy or completed", name, word)
		}
		vm.DependsOn = append(vm.DependsOn, &blixardv1.Dependency{Name: name, Condition: blixardv1.DependencyCondition(number)})
	}
	return nil
}
