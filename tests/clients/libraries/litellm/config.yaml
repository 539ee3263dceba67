# A gateway whose one model answers by itself. It has no database, so callers.py says who may do how much.
model_list:
  - model_name: canned
    litellm_params:
      model: openai/gpt-4o-mini
      api_key: unused
      mock_response: hello
general_settings:
  master_key: sk-a-key-for-these-tests
  custom_auth: callers.authenticate
  coordination_redis:
    url: os.environ/LIMITER_URL
