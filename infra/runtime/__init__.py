"""The parts that all service processes share: settings, start, rejections and end."""
