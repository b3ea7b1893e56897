package output

import "encoding/json"

// PrintValue is PrintData for a result that the command has derived, and that is not a message of the API.
func (t *Terminal) PrintValue(value any) error {
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	data = append(data, '\n')

	if t.Format == FormatYAML {
		data, err = toYAML(data)
		if err != nil {
			return err
		}
	}
	_, err = t.Out.Write(data)
	return err
}
