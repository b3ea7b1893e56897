package cloudhv

import (
	"encoding/json"
	"fmt"
	"slices"
)

// object is a JSON object in the configuration of a saved or arriving guest. Its values stay encoded, so unknown ones are preserved.
type object map[string]json.RawMessage

func (o object) setString(name, value string) {
	o[name], _ = json.Marshal(value) // marshalling a string cannot fail
}

func (o object) remove(names ...string) {
	for _, name := range names {
		delete(o, name)
	}
}

// wantNumber returns an error unless the field name holds a number. A field that is missing or null holds 0.
func (o object) wantNumber(name string, want uint64) error {
	var got uint64
	if text := o[name]; len(text) > 0 {
		if err := json.Unmarshal(text, &got); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if got != want {
		return fmt.Errorf("%s is %d for the guest, and %d for the VM", name, got, want)
	}
	return nil
}

// changeChild lets a function change the object that the field name holds.
func (o object) changeChild(name string, change func(object) error) error {
	var child object
	if err := json.Unmarshal(o[name], &child); err != nil || child == nil {
		return fmt.Errorf("the guest has no %s", name)
	}
	if err := change(child); err != nil {
		return err
	}
	return o.set(name, child)
}

// updateChild sets strings in the object that the field name holds.
func (o object) updateChild(name string, values map[string]string) error {
	return o.changeChild(name, func(child object) error {
		for key, value := range values {
			child.setString(key, value)
		}
		return nil
	})
}

// list returns the objects in the field name, which must be wantLen many. A field that is missing or null has none.
func (o object) list(name string, wantLen int) ([]object, error) {
	var entries []object
	if text := o[name]; len(text) > 0 {
		if err := json.Unmarshal(text, &entries); err != nil {
			return nil, err
		}
	}
	if len(entries) != wantLen {
		return nil, fmt.Errorf("the guest has %d entries in %s, and the VM has %d", len(entries), name, wantLen)
	}
	if slices.ContainsFunc(entries, func(entry object) bool { return entry == nil }) {
		return nil, fmt.Errorf("an entry in %s is null", name)
	}
	return entries, nil
}

// setList stores the result of list again. Without entries, the field stays missing or null.
func (o object) setList(name string, entries []object) error {
	if len(entries) == 0 {
		return nil
	}
	return o.set(name, entries)
}

func (o object) set(name string, value any) error {
	encoded, err := json.Marshal(value)
	if err != nil {
		return err
	}
	o[name] = encoded
	return nil
}
