package compose

import (
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

// toProject is loader.ModelToProject, but checks the dependencies itself. The library's search for a cycle follows
// each path, which takes exponential time if services share their dependencies.
func toProject(model mapping, options *loader.Options, details types.ConfigDetails) (*types.Project, error) {
	dependencies := map[string]types.DependsOnConfig{}
	services, _ := model["services"].(mapping)
	for name, value := range services {
		service, _ := value.(mapping)
		var config types.DependsOnConfig
		if err := loader.Transform(service["depends_on"], &config); err != nil {
			return nil, fmt.Errorf("services.%s.depends_on: %w", name, err)
		}
		dependencies[name] = config
		delete(service, "depends_on")
	}

	project, err := loader.ModelToProject(model, options, details)
	if err != nil {
		return nil, err
	}
	for _, services := range []types.Services{project.Services, project.DisabledServices} {
		for name, service := range services {
			service.DependsOn = dependencies[name]
			services[name] = service
		}
	}

	search := cycleSearch{project: project, isChecked: map[string]bool{}}
	for _, name := range sortedKeys(project.Services) {
		if err := search.check([]string{name}); err != nil {
			return nil, err
		}
	}
	return project, nil
}

// A cycleSearch visits each service once, depth first.
type cycleSearch struct {
	project   *types.Project
	isChecked map[string]bool
}

// check returns an error if the last service of a chain of dependencies leads to a missing service, or into a cycle.
func (s cycleSearch) check(chain []string) error {
	name := chain[len(chain)-1]
	if s.isChecked[name] {
		return nil
	}

	dependencies := s.project.Services[name].DependsOn
	for _, other := range sortedKeys(dependencies) {
		_, isActive := s.project.Services[other]
		_, isInactive := s.project.DisabledServices[other]
		switch {
		case isInactive && !dependencies[other].Required:
			continue
		case isInactive:
			return fmt.Errorf("service %q depends on service %q, whose profile is not selected", name, other)
		case !isActive:
			return fmt.Errorf("service %q depends on undefined service %q", name, other)
		}

		if i := slices.Index(chain, other); i >= 0 {
			return fmt.Errorf("dependency cycle detected: %s -> %s", strings.Join(chain[i:], " -> "), other)
		}
		if err := s.check(append(chain, other)); err != nil {
			return err
		}
	}
	s.isChecked[name] = true
	return nil
}
