# Rules for the Ruby SDK. The Makefile at the root includes this file.

.PHONY: setup-ruby gem ruby

setup-ruby:
	@scripts/setup ruby

gem: setup-ruby bindings ## build the gem for this machine
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native gem

ruby: setup-ruby tools ffi-dev bindings ## test the Ruby SDK
	$(WITH_LIBRARY) ruby -I sdk-ruby/lib sdk-ruby/test/client_test.rb $(ARGS)
