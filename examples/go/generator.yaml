# Options for openapi-generator. docs/guide/go-and-java.md has the commands.
generatorName: go
globalProperties: {apiDocs: false, apiTests: false, modelDocs: false, modelTests: false}
additionalProperties:
  packageName: wallet
  withGoMod: false
  # Several enums have the same values, whose constants would collide.
  enumClassPrefix: true
  # Ignore the fields that a later release adds, instead of failing on a payment that succeeded.
  disallowAdditionalPropertiesIfNotPresent: false
  # Tell events apart by their `type`.
  useOneOfDiscriminatorLookup: true
# A payment's record is a union of unions, which the generator can't decode.
schemaMappings:
  get_recorded_transfer_200_response: map[string]interface{}
typeMappings:
  GetRecordedTransfer200Response: map[string]interface{}
