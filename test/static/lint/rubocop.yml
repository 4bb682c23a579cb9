# RuboCop's defaults, for the Ruby of Debian 12.
AllCops:
  TargetRubyVersion: 3.1
  NewCops: disable
  SuggestExtensions: false
