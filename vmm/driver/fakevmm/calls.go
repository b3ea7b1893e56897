// Package fakevmm simulates cloud-hypervisor, Firecracker and its jailer, for tests.
//
// # The model
//
// A test binary that is run under one of their names acts as that program. The fake accepts the same
// command line, serves the same API, and imitates the output of Blixard's guest. No guest code runs.
// So a test proves that Blixard sends the expected requests and handles the responses, but not that
// the real hypervisor accepts them.
//
// # Accepted input
//
// Every option, request and field must be in calls.yaml or in this package's tables. Anything else
// makes the fake print a message and exit with CodeViolation.
//
// # Simulated behaviour
//
//   - An existing socket makes the start fail.
//   - Pausing a paused guest, or resuming a running one, is rejected.
//   - A guest that is booting misses a press of the power button.
//   - The jailer really confines the program that it executes.
//   - Firecracker exits on a reset, and has its real exit codes. Its guest resets instead of powering off.
//   - cloud-hypervisor reboots the guest in the same process, and logs resets and panics as events.
//   - Saving a snapshot requires a paused guest and new files.
//   - Loading requires the same version, no existing machine, and all disks and taps. The guest
//     continues from the saved tick.
//   - After a failed load, Firecracker exits, and cloud-hypervisor rejects further loads.
//   - cloud-hypervisor sends a guest in the background, refuses most requests meanwhile, and resumes a guest that it has
//     paused after any error. It does not send a changed page again. A target reads each disk, and runs a guest that was running.
//
// # Faults
//
// Parameters on the guest's command line inject faults:
//
//	fake.exit=N       exit with code N once the guest is up
//	fake.early=N      exit with code N before the guest is up
//	fake.mute=1       never answer requests
//	fake.save=N       halfway through a save: 1 disk full, 2 crash, 3 hang
//	fake.load=1       crash during a load
//	fake.clockless=1  the snapshot lacks the host's time, so a load can't advance the guest's clock
//	fake.refuse=1     the target of a migration refuses the guest's state
//	fake.greedy=1     the guest ignores the balloon
package fakevmm

import (
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"
)

//go:embed calls.yaml
var callsText []byte

// call describes one API request, or a configuration file.
type call struct {
	// Schema and Answer are the vendor's type names of the request and response bodies.
	Schema string
	Answer string
	// Body is nil for a request without a body.
	Body *value
}

// value is the schema of one JSON value in a body.
type value struct {
	Type     string
	Enum     []string
	Required bool
	Fields   map[string]*value
	Items    *value
}

// loadCalls returns the content of calls.yaml, by vendor and then by method and path.
func loadCalls() (all map[string]map[string]call) {
	if err := yaml.Unmarshal(callsText, &all); err != nil {
		panic("fakevmm: calls.yaml: " + err.Error())
	}
	return all
}

// checkBody validates a body against the call's schema.
func (c call) checkBody(body []byte) error {
	if c.Body == nil {
		if len(body) > 0 {
			return fmt.Errorf("the request has a body, and takes none: %.200s", body)
		}
		return nil
	}

	var decoded any
	if err := json.Unmarshal(body, &decoded); err != nil {
		return fmt.Errorf("invalid JSON: %w", err)
	}
	return c.Body.checkValue("", decoded)
}

// checkValue validates a decoded JSON value. path is its place in the body, for errors.
func (schema *value) checkValue(path string, actual any) error {
	typeMatches := false
	switch actual := actual.(type) {
	case string:
		isAllowed := schema.Enum == nil || slices.Contains(schema.Enum, actual)
		typeMatches = schema.Type == "string" && isAllowed
	case bool:
		typeMatches = schema.Type == "boolean"
	case float64:
		isWhole := actual == float64(int64(actual))
		typeMatches = schema.Type == "number" || (schema.Type == "integer" && isWhole)
	case []any:
		if err := schema.checkItems(path, actual); err != nil {
			return err
		}
		typeMatches = schema.Type == "array"
	case map[string]any:
		if err := schema.checkFields(path, actual); err != nil {
			return err
		}
		typeMatches = schema.Type == "object"
	}

	if !typeMatches {
		return fmt.Errorf("%s is %v, and not %s %v", path, actual, schema.Type, schema.Enum)
	}
	return nil
}

func (schema *value) checkItems(path string, items []any) error {
	for i, item := range items {
		if schema.Items == nil {
			return fmt.Errorf("%s: nothing is known of its items", path)
		}
		if err := schema.Items.checkValue(fmt.Sprintf("%s[%d]", path, i), item); err != nil {
			return err
		}
	}
	return nil
}

func (schema *value) checkFields(path string, object map[string]any) error {
	for name, actual := range object {
		field := schema.Fields[name]
		if field == nil {
			return fmt.Errorf("%s has the field %s, which is not in calls.yaml", path, name)
		}
		if err := field.checkValue(path+"."+name, actual); err != nil {
			return err
		}
	}

	for name, field := range schema.Fields {
		if _, isPresent := object[name]; field.Required && !isPresent {
			return fmt.Errorf("%s lacks the field %s", path, name)
		}
	}
	return nil
}

var errUnknown = errors.New("no such call is in calls.yaml")
