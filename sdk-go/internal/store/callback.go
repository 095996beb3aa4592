package store

import "errors"

// WithoutGoexit runs the caller's code and waits for it. runtime.Goexit becomes an error, because it would otherwise end
// a goroutine of the SDK halfway.
func WithoutGoexit(call func() error) error {
	result := make(chan error)
	go func() {
		err := errors.New("function ended by runtime.Goexit, return an error instead")
		defer func() {
			// A panic ends the process, and must not be reported as an exit.
			if cause := recover(); cause != nil {
				panic(cause)
			}
			result <- err
		}()
		err = call()
	}()
	return <-result
}
